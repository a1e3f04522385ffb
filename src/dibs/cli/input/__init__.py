"""Reads the input of commands: `parser.py` parses the words, and `arguments.py` has the options that they share."""
