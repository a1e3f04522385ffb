"""The number of CPUs that this process may use."""

import math
import os
from pathlib import Path


def usable_cpus() -> int:
    """Return how many CPUs this process may use: its affinity, and its cgroup's quota rounded up."""
    affinity = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    quota = _cgroup_quota()
    return max(1, min(affinity, math.ceil(quota) if quota else affinity))


def _cgroup_quota() -> float | None:
    """Return the CPUs that the cgroup (version 2, then 1) grants, or None if no limit is visible."""
    for read in (_quota_v2, _quota_v1):
        try:
            if quota := read():
                return quota
        except OSError, ValueError, IndexError:
            continue  # the cgroup has the other version, or is hidden
    return None


def _quota_v2() -> float | None:
    group = Path("/proc/self/cgroup").read_text().strip().rpartition("::")[2]
    quotas = []
    folder = Path("/sys/fs/cgroup") / group.lstrip("/")
    while folder.is_relative_to("/sys/fs/cgroup"):
        limit = folder / "cpu.max"
        if limit.exists():
            quota, period = limit.read_text().split()[:2]
            if quota != "max":
                quotas.append(int(quota) / int(period))
        folder = folder.parent
    return min(quotas, default=None)


def _quota_v1() -> float | None:
    folder = Path("/sys/fs/cgroup/cpu")
    quota = int((folder / "cpu.cfs_quota_us").read_text())
    return quota / int((folder / "cpu.cfs_period_us").read_text()) if quota > 0 else None
