"""`dibs chaos`: kills random processes that use the user's broker, and accounts for every job.

Begin with `scenario.py`. It runs the `plan.py`, collects the events in `account.py`, and reports by `verdict.py`.
`tasks.py` has the plain jobs. Each feature adds a `*_tasks.py` and a check, such as `limits.py` or `flows.py`.
These modules can be imported only on Linux.
"""

import sys

from dibs.errors import UsageError


def require_linux() -> None:
    """Raise `UsageError` on any other system."""
    if sys.platform != "linux":
        raise UsageError("dibs chaos needs Linux, so run it in a container, or try dibs demo.")
