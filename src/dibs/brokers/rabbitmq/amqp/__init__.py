"""Connections, channels and confirmed publishing on top of pika. This package knows nothing about jobs."""
