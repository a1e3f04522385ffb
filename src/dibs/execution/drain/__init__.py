"""`app.drain()`: runs the ready jobs in this process, in place of a worker."""
