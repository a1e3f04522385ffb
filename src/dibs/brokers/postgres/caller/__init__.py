"""Enqueueing (`transaction.py`) and reading (`session.py`) on the application's own connection."""
