"""The producer's side of an app: enqueuing, and waiting for a result.

Begin with `enqueuer.py`, which has the steps of an enqueue. `state.py` holds the app's `connection.py` and
`queues.py`, and `guard.py` is the boundary of each public call. The other files serve one feature each, such as
`deferred.py` for Django's transactions, `private_view.py` for private tasks, and `watch.py` for `job.watch()`.
"""
