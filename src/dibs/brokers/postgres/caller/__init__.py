"""Enqueueing and reading on the application's own connection."""
