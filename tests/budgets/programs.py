"""A producer and a worker, as programs that are watched."""

import os
import sys

from tests.support.worlds import World

#: To be followed by `one` or `many`, and a count.
PRODUCER = [sys.executable, "-m", "tests.budgets.app"]
#: It ends when nothing waits any more.
WORKER = [sys.executable, "-m", "dibs", "worker", "tests.budgets.app:app", "--burst", "-p", "1", "-c", "1"]
#: To be followed by a role.
WATCHED = [sys.executable, "-m", "tests.budgets.watched"]


def environment(world: World, namespace: str) -> dict[str, str]:
    """Return what both are to find in their environment; `namespace` is an id."""
    return {**os.environ, "DIBS_URL": world.url, "DIBS_TEST_NAMESPACE": f"t{namespace[-12:]}"}
