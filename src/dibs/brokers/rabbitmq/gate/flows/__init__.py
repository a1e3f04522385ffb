"""Flows on RabbitMQ. The gate's leader keeps their state, and rebuilds it from the log of flows."""
