"""A worker's connection to PostgreSQL, and the thread that claims and settles on it."""
