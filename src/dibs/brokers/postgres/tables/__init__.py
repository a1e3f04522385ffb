"""PostgreSQL's implementations of `JobTable`, which is the basic queue, and of the gate's tables."""
