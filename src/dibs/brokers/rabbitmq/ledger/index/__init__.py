"""A reader's local index of the ledger's stream. `follower.py` reads the stream, and `index.py` writes the file."""
