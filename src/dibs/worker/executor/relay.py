"""Which of an executor's threads takes the next job.

Threads of Python run one at a time, and changing over costs more than a short job does. So while jobs are short, one
thread runs them all, one after the other, with the baton in its hand. Another one watches it, and takes the baton
from a thread that is in the same job a millisecond later: from then on each thread takes one job and passes it on.

How long a job takes is seen only while one thread runs them all: where they pass the baton on, a short one waits for
the others to let it run. So now and then one thread tries anew.
"""

from __future__ import annotations

import math
import threading
import time

from dibs.model.backoff import Backoff
from dibs.worker.executor.ipc import SupervisorLine
from dibs.worker.frames import Start

#: Seconds below which a job is short: what eight threads could do meanwhile is less than what changing over costs.
_SHORT = 0.0002
#: Seconds that all wait for a job that turns out to be long.
_TIMEOUT = 0.001
#: What a thread that tries anew is trusted with, and what it has earned at the most. A short job earns one, any other
#: one costs as much as a try: another program may have had the processor.
_TRY, _MOST = 16, 64
#: The pause after a failed try. If all jobs are long, the tries cost one millisecond a second.
_BACKOFF = Backoff(first=0.002, limit=1.0, jitter=False)
#: Seconds without a job after which there is peace: whoever watches sleeps, and the next job is passed on.
_LULL = 0.005


class Relay:
    """Hands out the jobs of a line to threads."""

    def __init__(self, line: SupervisorLine) -> None:
        self.line = line
        #: Held by the one who takes a job. He may keep it while he runs it.
        self.baton = threading.Lock()
        #: Held by the one who waits for the baton; the others wait for this.
        self._watching = threading.Lock()
        #: Who kept the baton last.
        self.keeper: SlotThread | None = None
        #: Who has the baton waits for jobs. He passes it on before he runs the next one.
        self.is_idle = False
        #: How far the next job is trusted to be short; 0: the baton is passed on before it.
        self._trust = 0
        self._next_try = 0.0
        self._failures = 0

    def wait_for_baton(self) -> None:
        """Return with the baton."""
        with self._watching:
            while not self.baton.acquire(timeout=-1 if self.is_idle else _TIMEOUT):
                keeper, now = self.keeper, time.monotonic()
                if keeper is not None and now - keeper.begun >= _TIMEOUT and keeper.let_go():
                    self._give_up(now)
                    return

    def judge(self, seconds: float, now: float) -> None:
        """Note how long a job took, by the one who kept the baton meanwhile."""
        if seconds >= _SHORT:
            self._trust -= _TRY
            if self._trust <= 0:
                self._give_up(now)
        elif self._trust < _MOST:
            self._trust += 1
            if self._trust == _MOST:
                self._failures = 0

    def trusts(self, now: float) -> bool:
        """Tell whether who has the baton is to keep it while he runs the next job."""
        if self._trust == 0 and now >= self._next_try:
            self._trust = _TRY
        return self._trust > 0

    def _give_up(self, now: float) -> None:
        self._trust = 0
        self._failures += 1
        self._next_try = now + _BACKOFF.delay_after(self._failures)


class SlotThread:
    """One thread's part in it."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        #: When it began its job, as `time.monotonic()` says.
        self.begun = -math.inf
        #: Holds one thing while it runs a job with the baton kept. Taking it out is one step, so either the thread
        #: goes on with the baton or the watcher has it, never both.
        self._kept: list[None] = []

    def take(self) -> Start | None:
        """Wait for the next job to run on this thread; None: no job will follow. It runs until the next call."""
        relay = self._relay
        now = time.monotonic()
        if self.let_go():
            relay.judge(now - self.begun, now)
        else:
            relay.wait_for_baton()
        while not relay.line.is_stopped:
            if (start := relay.line.take()) is not None:
                self.begun = time.monotonic()
                if relay.is_idle or not relay.trusts(self.begun):
                    relay.is_idle = False
                    relay.baton.release()
                else:
                    relay.keeper = self
                    self._kept.append(None)
                return start
            if relay.is_idle or not relay.line.wait(_LULL):
                relay.is_idle = True
                relay.line.wait()
        relay.baton.release()
        return None

    def let_go(self) -> bool:
        """Take the baton from this thread, if it has kept it; tell whether it had."""
        try:
            self._kept.pop()
        except IndexError:
            return False
        return True
