"""The SQL broker: the broker contract on any database that has an engine. It imports no driver and no engine.

The seam:     engine (what a database must provide), job_table (how it must change jobs)
A job's life: transitions (each change of state, with its consequences), changes, end_events
The contract: broker, consumer, ledger, gate/, schedules, scheduler, dead (dead letters), moving
Their parts:  rows, claims, batch, settlement, runs, cancels, workers, counts, pruner, ownership, schedule_table
"""
