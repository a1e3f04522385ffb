"""The gate's leader: the one elected worker that holds the waiting jobs and assigns them."""
