"""Starts, wakes, kills and reaps child processes. `parent.py` is the child's side.

A child can inherit one socket, which it claims with `parent.claim_socket`, and ends of `permits.py`, which keep their
numbers.
"""

import sys

if sys.platform == "win32":
    from dibs.system.windows import children as _chosen
else:
    from dibs.system.posix import children as _chosen

KILLED, OUTLIVING_OPTION = _chosen.KILLED, _chosen.OUTLIVING_OPTION
ProcessGroup = _chosen.ProcessGroup
start_detached = _chosen.start_detached
ask_to_stop = _chosen.ask_to_stop
allow_descriptors = _chosen.allow_descriptors
reap_orphans = _chosen.reap_orphans
replace_process = _chosen.replace_process
