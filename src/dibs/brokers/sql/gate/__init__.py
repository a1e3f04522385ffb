"""Unique, limited and fair jobs in the SQL broker. `dibs.brokers.gate` states the rules.

A waiting gated job has the state `PARKED`, so that no ungated claim takes it. The keys in use are read from the
running jobs, so the end of a job needs no statement. `dibs_waiting` only indexes the parked jobs: a row there can
be stale, so the job's own row decides.

Begin with `parking.py`, which parks jobs, and `parked_claim.py`, which starts them. Rates, turns, orders and covers
have their own tables, which are read only when they are needed.
"""
