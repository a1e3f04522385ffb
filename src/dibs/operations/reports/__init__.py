"""What operators ask: the status, errors, tasks, forecasts, stacks, and what is stuck."""
