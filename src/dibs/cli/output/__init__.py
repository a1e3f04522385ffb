"""Formats and prints the answers of commands, as text and as JSON."""
