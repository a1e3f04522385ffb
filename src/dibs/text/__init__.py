"""Text for people: escaping, warnings, hints and suggested commands."""
