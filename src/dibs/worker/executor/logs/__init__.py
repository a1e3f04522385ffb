"""Logging in an executor: its default setup, each job's own log, and `dibs.outcomes`."""
