"""Schedules on RabbitMQ: one log that every process can read, and one leader that ticks.

The stream `dibs.schedules` is the log. Replaying it from its last checkpoint gives the schedules, the workers and
the unfinished jobs, so programs can read and change schedules while no worker runs.

The leader is the single active consumer of `dibs.schedules.owner`. It enqueues a tick in three steps:

1. It logs its decision. A successor publishes the job if the log has nothing more.
2. It publishes the job with a `BCC` to the log, on the channel that makes it the leader. Whenever a worker dies or
   freezes, both copies exist or neither does.
3. It logs the server's confirm. Without that, a crash of the server may have lost the job, so a successor looks for
   the job and publishes it again, with the same id, if it is missing.

`state.py` defines the log's events, `leader.py` decides the ticks, and `outbox.py` publishes their jobs.
"""
