"""Values without I/O: messages, options, and their encoding."""
