"""Tests that fail, interrupt or fork at every step in turn. `drawing.py` chooses the steps."""
