"""Parses times, durations and rates as people type them."""
