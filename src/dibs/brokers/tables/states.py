"""What the columns `state` and `due` of `dibs_jobs` mean. The numbers are stored, so they never change.

    state      due              the job
    ---------  ---------------  ------------------------------------------------------------------------
    READY      a time or NULL   waits for a worker
    DELAYED    a time           waits for that time. It is reported as ready once the time has come.
    DELAYED    PARKED + a time  is parked: it waits for that time, and then for its keys. 0 is no time.
    DELAYED    PENDING          waits for other jobs of its flow. Its own time is in a header.
    DELAYED    STALLED          is reported as dead by `dependency`, until a replay of its input resumes it
    RUNNING    a time or NULL   is held under its `receipt`, by a worker or by `dibs move`
    DEAD       a time or NULL   is a dead letter
    DONE       a time or NULL   has succeeded, and is kept for its `keep`
    CANCELLED  a time or NULL   was cancelled, and is kept as long

Times are in ms since 1970. Parked, pending and stalled jobs have no state of their own, because older workers must
leave them alone: to those they are delayed jobs that never become due. `brokers.sql.gate` explains parking, and
`brokers.sql.flows.pending` the other two.

Statements rely on the order of the states: `state < RUNNING` waits, `state < DEAD` has not ended, and
`state >= DONE` is pruned in time. They must have a state in their text and not as a parameter, because a database
uses a partial index only if the query repeats its condition. The `.sql` files have the same numbers without names.
"""

from __future__ import annotations

READY, DELAYED, RUNNING, DEAD, DONE, CANCELLED = 0, 1, 2, 3, 4, 5

#: The year 3000, which is added to the time of a parked job.
PARKED = 32_503_680_000_000
#: The two marks, which are greater than the `due` of any parked job.
PENDING, STALLED = 2 * PARKED - 1, 2 * PARKED - 2

#: The condition that selects the parked jobs.
IS_PARKED = f"state = {DELAYED} AND due BETWEEN {PARKED} AND {STALLED - 1}"
#: The time at which a job is really due, or one of the two marks.
DUE = f"CASE WHEN due BETWEEN {PARKED} AND {STALLED - 1} THEN nullif(due - {PARKED}, 0) ELSE due END"
