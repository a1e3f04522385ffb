"""When the machine has come to rest: a server, and the disk, go on for a while with what they have taken."""

import os
import time
from pathlib import Path

#: The machine rests where less than this share of its processors' time is used, over so many seconds.
_BUSY, _LOOK = 0.1, 1.0


def wait(limit: float) -> None:
    """Wait until the machine is at rest, at most so many seconds."""
    os.sync()
    deadline = time.monotonic() + limit
    idle, total = _ticks()
    while time.monotonic() < deadline:
        time.sleep(_LOOK)
        (idle_before, total_before), (idle, total) = (idle, total), _ticks()
        if idle - idle_before >= (1 - _BUSY) * (total - total_before):
            return


def _ticks() -> tuple[int, int]:
    """Return for how long the processors have had nothing to do, and for how long they have been there, in ticks."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().partition("\n")[0].split()[1:9]]
    return ticks[3], sum(ticks)
