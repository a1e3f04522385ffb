"""The slots of an executor: threads, or tasks on an event loop."""
