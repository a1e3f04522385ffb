"""A reader's local index of the ledger's stream, in an SQLite file."""
