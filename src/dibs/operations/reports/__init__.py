"""The operators' reports: errors, tasks, forecasts, stacks and stuck work. Begin with `status.py`."""
