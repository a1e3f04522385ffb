"""A worker's session on an SQLite file, and its maintenance."""
