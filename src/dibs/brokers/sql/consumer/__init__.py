"""A worker's side of the SQL broker. `consumer.py` receives and settles, and `claim.py` takes the jobs."""
