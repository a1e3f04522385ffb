"""PostgreSQL's implementations of `JobTable` and of the gate's tables."""
