"""The side of each subject that Linux and macOS share."""
