"""uWSGI's master process, in which dibs must start no background thread.

It forks without holding the GIL, and runs no fork hook. If a thread has the GIL at that moment, the new worker waits
for it for ever.
"""

from __future__ import annotations

import os
import sys


def is_uwsgi_master() -> bool:
    """Tell whether this process is that master. It imports the application, and serves no request."""
    masterpid = getattr(sys.modules.get("uwsgi"), "masterpid", None)
    return masterpid is not None and masterpid() == os.getpid()
