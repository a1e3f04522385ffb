"""The SQL broker's engine for SQLite: one file in WAL mode that producers and workers on one machine open directly.

The seam:      engine, session, worker_session, tables/, and database (a process's open resources)
Sending:       group_commit (threads share an fsync), caller_transaction and savepoints (`enqueue_in`)
Workers:       liveness (recovery from dead workers), peer_monitor (notices a death at once), depths (statistics)
Wake-ups:      notifier (idle workers), results (callers that wait for a job)
The file:      store, transactions, fairlock, checkpoints, forking, migration, errors
A full disk:   space, room, shortage
Checks:        diagnostics (`dibs doctor`), repairs, restores, deadlocks, files, filesystem, locks, path_checks,
               permissions
"""
