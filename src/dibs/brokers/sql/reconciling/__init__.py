"""Applies changed declarations to the waiting jobs. `dibs.brokers.reconciling` states the contract.

Each worker stores its catalog (`catalogs.py`). Of the workers with one declaration of a task, the last to join
*leads* it, and only it reads the task's jobs (`reading.py`). It revises those in the queues where that declaration
is active. It has three scans by `seq` (`scans.py`):

- The *pass* follows a change, and returns every waiting or pending job. Its cursor is stored (`passes.py`).
- The *catch-up* continues from that cursor, and returns the parked jobs whose keys look outdated.
- The *sweep* does the same slowly from the beginning, because a job can appear behind the cursor: it is requeued,
  its transaction commits late, or its `seq` is used again.

`reconciler.py` decides what is due, and `revisions.py` stores the changes.
"""
