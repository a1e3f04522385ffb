"""What a user of each system would write: an app with one task, and how to hand over to it.

A module here is imported by the system's own workers and by `bench/producer.py`, in the system's own virtual
environment. It has

- `enqueue(number, seconds, padding)`, or for systems that live on an event loop `aenqueue`, `astart` and `astop`;
- `enqueue_many(calls)` or `aenqueue_many`, if the system can hand over many at once: a list of such triples;
- `new_event_loop`, if the system advises another loop than asyncio's.

`BENCH_URL` is the place to keep the jobs: a file, or a server's URL. `BENCH_ROLE` is `producer` or `worker`.
A worker also gets `BENCH_SLOTS`. `BENCH_DRAIN` asks for the settings that suit many short jobs.
"""
