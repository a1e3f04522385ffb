"""Checks of a PostgreSQL server, for `dibs doctor` and the health check."""
