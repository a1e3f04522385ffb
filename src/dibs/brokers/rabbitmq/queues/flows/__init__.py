"""What producers and workers write to the log of flows."""
