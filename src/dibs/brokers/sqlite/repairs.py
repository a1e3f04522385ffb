"""Catches up with older versions of dibs, which share the file but do not maintain the tables that were added."""

from __future__ import annotations

import functools
import json
import time
from collections.abc import Sequence

from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.gate import merges, parking
from dibs.brokers.tables import tags

#: The jobs that one transaction repairs.
_REPAIRED_AT_ONCE = 1000
#: The rows of `dibs_tags` that one step checks, which takes about a millisecond, and the seconds between two steps.
_SWEPT_AT_ONCE, _SWEEP_EVERY = 2000, 5.0


def repair_gate(session: Session, queues: Sequence[str]) -> None:
    """Index the parked jobs that an older version moved here, and delete the merged calls of jobs that it removed."""
    with session.read():
        unindexed = parking.find_unindexed(session.connection, json.dumps(list(queues)))
        orphans = merges.find_orphans(session.connection)
    park = functools.partial(parking.park, session.connection, session.jobs)
    remove_orphans = functools.partial(merges.remove_orphans, session.connection)
    for repair, ids in ((park, unindexed), (remove_orphans, orphans)):
        for first in range(0, len(ids), _REPAIRED_AT_ONCE):
            with session.write(size=_REPAIRED_AT_ONCE * 256):
                repair(ids[first : first + _REPAIRED_AT_ONCE])


class TagSweeper:
    """Deletes the tags of jobs that an older version removed, in small steps."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._next_sweep = 0.0
        #: The last row of `dibs_tags` that was checked.
        self._swept = 0

    def sweep(self) -> None:
        """Take a step if it is time. While steps find such tags, each call takes one."""
        if time.monotonic() < self._next_sweep:
            return
        with self._session.read():
            orphans, following = tags.find_orphans(self._session.connection, self._swept, _SWEPT_AT_ONCE)
        if orphans:
            with self._session.write(size=len(orphans) * 256):
                tags.remove_orphans(self._session.connection, orphans)
        else:
            self._next_sweep = time.monotonic() + _SWEEP_EVERY
        self._swept = following
