"""Test an application without a broker or a worker. pytest provides a `Sandbox` as the fixture `dibs_sandbox`."""

from dibs.testing.enqueued import EnqueuedJob
from dibs.testing.sandbox import Sandbox

__all__ = ["EnqueuedJob", "Sandbox"]
