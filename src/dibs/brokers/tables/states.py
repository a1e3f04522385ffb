"""What the column `state` of `dibs_jobs` means. The numbers are stored, and `schema.sql` draws a job's life.

    state      the job
    ---------  ------------------------------------------------------------------------------------------
    STALLED    is reported as dead by `dependency`, until a replay of its input resumes it
    PENDING    waits for other jobs of its flow. Its own time is in a header.
    PARKED     waits for its `due`, which is 0 for no time, and then for its keys. Only the gate starts it.
    READY      waits for a worker
    DELAYED    waits for its `due`
    RUNNING    is held under its `receipt`, by a worker or by `dibs move`
    DEAD       is a dead letter
    DONE       has succeeded, and is kept for its `keep`
    CANCELLED  was cancelled, and is kept as long

A parked or delayed job is reported as ready once its time has come, and as delayed before.

Statements rely on the order of the states: `state < RUNNING` waits, `state < DEAD` has not ended, and
`state >= DONE` is pruned in time. They must have a state in their text and not as a parameter, because a database
uses a partial index only if the query repeats its condition. The `.sql` files have the same numbers without names.
"""

STALLED, PENDING, PARKED, READY, DELAYED, RUNNING, DEAD, DONE, CANCELLED = range(-3, 6)
#: The states before `RUNNING`. Each has an index that leads to the jobs of one queue.
QUEUED = READY, DELAYED, PARKED, PENDING, STALLED

#: The time at which a job is due, or NULL.
DUE = "nullif(due, 0)"

#: The index ranges of the ready and of the delayed jobs. A job that is due counts as ready, also if it is parked
#: or no worker has promoted it. A pending job counts as delayed, and a stalled job as neither.
WAITING = {
    "ready": (
        f"state = {READY}",
        f"state = {PARKED} AND due <= :now",
        f"state = {DELAYED} AND due <= :now",
    ),
    "delayed": (
        f"state = {DELAYED} AND due IS NULL",
        f"state = {DELAYED} AND due > :now",
        f"state = {PARKED} AND due > :now",
        f"state = {PENDING}",
    ),
}
