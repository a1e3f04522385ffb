"""The database file, whatever it holds: opening, locks, write transactions, the WAL and disk space."""
