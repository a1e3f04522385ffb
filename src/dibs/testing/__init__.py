"""Test an application without a broker or a worker. pytest provides a `Sandbox` as the fixture `dibs_sandbox`.

Begin with `sandbox.py`, which gives each app the in-memory broker of `broker.py`. `worker.py` runs the jobs.
`ticks.py` adds schedules, and `transactions.py` adds `enqueue_in`.
"""

from dibs.testing.enqueued import EnqueuedJob
from dibs.testing.sandbox import Sandbox

__all__ = ["EnqueuedJob", "Sandbox"]
