"""Unique jobs, limits and flows on RabbitMQ. `dibs.brokers.gate` has the contract. Plain jobs bypass this package.

    producers ──► dibs.gate.jobs ────► leader ──► dibs.gate.inbox.RANDOM ──► worker
                  dibs.gate.reports ──►┘                                       │
                          ▲────────────────────────────────────────────────────┘

The leader is the single active consumer of the reports, in any one of the workers. It keeps every gated job
unacknowledged until the job has ended, and sends copies to the workers in numbered orders. A key is in use exactly
while a worker's newest report, or an order that this report does not cover, has a job with that key. The leader
stores only pauses and slow starts (`leader/rate_state.py`), because its successor receives the same jobs and reports.

The leader also reads the log of flows, `dibs.gate.flows`, into tables, and treats each member that is ready as a
gated job. A worker stores a member's end in that log before it reports. See `flows/state.py`.

Begin with `protocol.py`. `consumer/` is every worker's side. `leader/` and `decisions/` are the leader's side, and
`operations.py` is the operator's.
"""
