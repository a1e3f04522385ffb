"""What the releases could store, by feature. Each module is part of a program that follows the release's manual.

A module has any of these, which `test_stored_data.py` uses in this order:

    store()                 the release, beside its worker. It waits until its jobs have reached their states.
    start_long_runs()       the release, beside a second worker, which is then killed
    store_without_worker()  the release
    meet()                  this version, before a worker starts: new calls that meet the stored ones
    RUN_AT_ONCE             the ids of the jobs that this version's worker runs by itself
    finish()                this version, beside that worker: it ends each wait, and checks the outcomes
    RUN_LATER               the ids of the jobs that run because of that

No other job may run, and none twice. Each id begins with a word of its feature.
"""

#: The first release of each module.
SINCE = {
    "states": "0.1.0",
    "calls": "0.1.0",
    "hooks": "0.2.0",
    "unique": "0.2.0",
    "limits": "0.2.0",
    "schedules": "0.2.0",
    "orders": "0.3.0",
    "rates": "0.3.0",
    "pauses": "0.3.0",
    "flows": "0.3.0",
    "history": "0.3.0",
    "checkpoints": "0.4.0",
    "secrets": "0.5.0",
    "sql_calls": "0.5.0",
    "steps": "0.7.0",
}
