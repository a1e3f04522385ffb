"""What a job may cost in statements, system calls, round trips, functions and imports. No test asserts a time."""
