"""Unique jobs and limits on RabbitMQ. `dibs.brokers.gate` has the contract.

    producers ──► dibs.gate.jobs ────► owner ──► dibs.gate.inbox.RANDOM ──► worker
                  dibs.gate.reports ──►┘                                      │
                          ▲───────────────────────────────────────────────────┘

The owner is the single active consumer of the reports, in any one of the workers. It keeps every gated job
unacknowledged until the job has ended, and sends copies to the workers in numbered orders. A key is in use exactly
while a worker's newest report, or an order that this report does not cover, has a job with that key. The owner stores
nothing else: its successor receives the same jobs and reports.

`leader_state.py`, `worker_registry.py`, `worker_state.py` and `reservation.py` need no connection and no clock.
"""
