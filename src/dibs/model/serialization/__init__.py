"""The parts of `model/codec.py`, which turns arguments and results into JSON and back."""
