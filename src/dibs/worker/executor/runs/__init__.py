"""What surrounds one run: its time limit, cancellation, progress, checkpoints and isolation."""
