"""The signals that not every system has, named by their purpose. SIGINT and SIGTERM exist everywhere.

`GROW` and `SHRINK` are None on a system without them.
"""

import sys

if sys.platform == "win32":
    from dibs.system.windows import signals as _chosen
else:
    from dibs.system.posix import signals as _chosen

WAKING, HANG_UP, CHILD_EXIT = _chosen.WAKING, _chosen.HANG_UP, _chosen.CHILD_EXIT
GROW: int | None = _chosen.GROW
SHRINK: int | None = _chosen.SHRINK
accept = _chosen.accept
wake_thread = _chosen.wake_thread
signal_self = _chosen.signal_self
blocked = _chosen.blocked
reset_after_forks = _chosen.reset_after_forks
is_stop_blocked = _chosen.is_stop_blocked
reset_inherited = _chosen.reset_inherited
