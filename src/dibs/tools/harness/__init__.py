"""Shared parts of `dibs demo` and `dibs chaos`: processes to kill, their event logs, and the output."""
