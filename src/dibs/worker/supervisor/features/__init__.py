"""The supervisor's share in the features that a job without options does not use."""
