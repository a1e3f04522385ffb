"""The state in the kernel that a job can change, and the functions of the standard library that change it.

An executor replaces those functions with wrappers, so they are looked up at each call.
"""

import sys

if sys.platform == "win32":
    from dibs.system.windows import state as _chosen
else:
    from dibs.system.posix import state as _chosen

DIRECTORY_SETTERS, TIMER_SETTERS, MASK_SETTERS = (
    _chosen.DIRECTORY_SETTERS,
    _chosen.TIMER_SETTERS,
    _chosen.MASK_SETTERS,
)
SPAWNERS = _chosen.SPAWNERS
rebind_spawners = _chosen.rebind_spawners
spawned_pid = _chosen.spawned_pid
SavedDirectory = _chosen.SavedDirectory
SavedTimers = _chosen.SavedTimers
SavedMask = _chosen.SavedMask
