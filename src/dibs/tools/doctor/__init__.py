"""`dibs doctor`: find problems with the broker, the workers and the jobs, and suggest fixes.

snapshot    the data for all checks, gathered once: the broker's file or server, queues, workers and jobs
finding     the result of a check that has found something
diagnosis   runs all checks; each is a function from the snapshot to findings, in the file of its subject
"""
