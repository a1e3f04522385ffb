"""The supervisor's side of the features that a plain job does not use, one file for each."""
