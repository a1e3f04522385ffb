"""uWSGI's master process, in which dibs must start no background thread.

It forks without holding the GIL, and runs no fork hook. If a thread has the GIL at that moment, the new worker waits
for it for ever.
"""

import os
import sys
from typing import Any


def is_uwsgi_master() -> bool:
    """Tell whether this process is that master. Without `--master`, it becomes the first worker after its forks."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "masterpid"):
        return False
    return bool(uwsgi.masterpid() == os.getpid() if uwsgi.masterpid() else uwsgi.worker_id() == 0)
