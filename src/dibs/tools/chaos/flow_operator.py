"""Plays the operator of `dibs chaos --flows`: it replays and drops dead letters, and cancels stuck jobs."""

import threading
from contextlib import suppress
from pathlib import Path

from dibs.errors import BrokerError, UnknownQueue
from dibs.model.selection import Selection
from dibs.tools.chaos.tasks import SYNC, app
from dibs.tools.harness.event_log import EventWriter, Evidence

#: Seconds between two rounds.
_PAUSE = 0.3
#: The number of dead letters per round.
_PAGE = 200


class Operator:
    """Acts on a thread of its own, so that a broker that is down does not delay the faults."""

    def __init__(self, evidence: Path) -> None:
        self._evidence = Evidence(evidence)
        self._events = EventWriter(evidence, 0)
        #: The jobs that can never succeed, and the jobs that are still to be cancelled.
        self._unwanted: set[str] = set()
        self._stuck: set[str] = set()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="dibs-chaos-operator", daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self) -> None:
        """Wait for the end of the current round. Safe to call twice, and without `start`."""
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(_PAUSE):
            with suppress(BrokerError, UnknownQueue):  # the next round tries again
                self._act()
        with suppress(BrokerError, UnknownQueue):  # the check needs the last letters of an interrupted run too
            self._record_letters()

    def _record_letters(self) -> set[str]:
        letters = {letter.id for letter in app.broker.dead(SYNC, limit=_PAGE)}
        if letters:
            self._events.write("letter", *letters)
        return letters

    def _act(self) -> None:
        letters = self._record_letters()
        for event in self._evidence.news():  # after the letters, whose runs have recorded their events by then
            if event.kind == "unwanted":
                self._unwanted.add(event.job)
                self._stuck.update([event.detail] if event.detail else [])
        if dropped := letters & self._unwanted:
            self._events.write("drop", *dropped)
            app.broker.drop(SYNC, Selection(ids=frozenset(dropped)))
        if replayed := letters - dropped:
            for job in replayed:
                (self._events.directory.parent / f"repaired-{job}").touch()
            self._events.write("replay", *replayed)
            app.broker.replay(SYNC, Selection(ids=frozenset(replayed)))
        if self._stuck:
            self._events.write("cancel", *self._stuck)
            app.broker.cancel(self._stuck)
            self._stuck.clear()
