"""An executor: it imports the app and runs jobs. It receives them from its supervisor, never from the broker."""
