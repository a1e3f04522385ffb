"""Unique jobs and limits on RabbitMQ. `dibs.brokers.gate` has the contract.

    producers ──► dibs.gate.jobs ────► leader ──► dibs.gate.inbox.RANDOM ──► worker
                  dibs.gate.reports ──►┘                                      │
                          ▲───────────────────────────────────────────────────┘

The leader is the single active consumer of the reports, in any one of the workers. It keeps every gated job
unacknowledged until the job has ended, and sends copies to the workers in numbered orders. A key is in use exactly
while a worker's newest report, or an order that this report does not cover, has a job with that key. The leader
stores only pauses and slow starts, in the log of flows (`leader/rate_state.py`): its successor receives the same jobs
and reports.

The leader also reads the log of flows, `dibs.gate.flows`, into tables, and treats each member that is ready as a
gated job. A worker stores a member's end in that log before it reports. See `flows/state.py`.

`leader/state.py` with its parts in `decisions/`, `leader/worker_registry.py`, `leader/rate_state.py` and
`consumer/worker_state.py` need no connection and no clock.
"""
