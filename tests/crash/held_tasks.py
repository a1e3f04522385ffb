"""The apps of `batch_tasks.py`, for an executor that holds its outcomes back for as long as it can."""

from tests.crash.batch_tasks import app, async_app
from tests.support.batching import hold_outcomes

__all__ = ["app", "async_app"]

hold_outcomes()
