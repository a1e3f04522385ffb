"""The app's side of a broker: its connection and its queues."""
