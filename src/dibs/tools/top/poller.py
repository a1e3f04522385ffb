"""The thread that polls the broker, and runs the user's operations between polls.

One thread does both, so the next poll shows the operation's effect. The screen never waits for it.
"""

import queue
import threading
import time
from collections.abc import Callable

import msgspec

from dibs.app import Dibs
from dibs.errors import DibsError
from dibs.model.backoff import Backoff
from dibs.model.message import now_ms
from dibs.model.selection import Terms
from dibs.operations.actions import audit, impact
from dibs.tools.top.cells import one_line
from dibs.tools.top.snapshot import TopSnapshot, take_snapshot
from dibs.tools.top.view import Operation

#: The most seconds between two polls while the broker is unavailable.
_TIMEOUT = 5.0


class Trouble(msgspec.Struct, frozen=True):
    """A poll has failed."""

    text: str


class OperationResult(msgspec.Struct, frozen=True):
    """The message that follows an operation."""

    text: str


#: An exception among these is a bug in dibs.
PollerEvent = TopSnapshot | Trouble | OperationResult | Exception


class Poller:
    """Polls until it is closed.

    Args:
        app: the app to query.
        tags: the initial search.
        interval: seconds between polls.
        on_news: called in the poller's thread when there is an event to `take`.
    """

    def __init__(self, app: Dibs, tags: Terms, interval: float, on_news: Callable[[], None]) -> None:
        self._app = app
        self._tags = tags
        self._interval = interval
        self._on_news = on_news
        self._news: queue.SimpleQueue[PollerEvent] = queue.SimpleQueue()
        self._requests: queue.SimpleQueue[Operation | Terms | None] = queue.SimpleQueue()
        # A daemon thread, so that quitting does not wait for an unresponsive broker.
        self._thread = threading.Thread(target=self._run, name="dibs-top-poller", daemon=True)
        self._thread.start()

    def do(self, operation: Operation) -> None:
        """Run an operation after the current poll."""
        self._requests.put(operation)

    def search(self, tags: Terms) -> None:
        """Replace the search, and poll at once."""
        self._requests.put(tags)

    def take(self) -> list[PollerEvent]:
        """Return the events since the last call."""
        found: list[PollerEvent] = []
        while not self._news.empty():
            found.append(self._news.get())
        return found

    def close(self) -> None:
        """Stop polling."""
        self._requests.put(None)

    def _run(self) -> None:
        backoff = Backoff(first=min(2 * self._interval, _TIMEOUT), limit=_TIMEOUT, jitter=False)
        failures = 0
        try:
            while True:
                began = time.monotonic()
                failures = 0 if self._poll() else failures + 1
                pause = backoff.delay_after(failures) if failures else self._interval
                # Polling takes at most half of the time, so a slow broker is polled less often.
                took = time.monotonic() - began
                if not self._rest(max(pause - took, took)):
                    return
        except Exception as error:  # noqa: BLE001 -- the screen's thread raises it again
            self._say(error)

    def _poll(self) -> bool:
        try:
            self._say(take_snapshot(self._app, self._tags, now_ms))
        except DibsError as error:
            self._say(Trouble(str(error)))
            self._app.broker.close()  # the next poll reconnects, even if the file was replaced
            return False
        return True

    def _rest(self, seconds: float) -> bool:
        """Wait for the next poll or a request. Return False if the poller was closed."""
        try:
            request = self._requests.get(timeout=seconds)
        except queue.Empty:
            return True
        if request is None:
            return False
        if not isinstance(request, Operation):
            self._tags = request
            return True
        try:
            with audit.acting("top"):
                self._say(OperationResult(carry_out(self._app, request)))
        except DibsError as error:
            self._say(OperationResult(f"could not {request.verb} {request.name}: {one_line(str(error))}"))
        return True

    def _say(self, event: PollerEvent) -> None:
        self._news.put(event)
        self._on_news()


def carry_out(app: Dibs, operation: Operation) -> str:
    """Run an operation, and return the message for the user."""
    match operation.verb:
        case "pause":
            app.control.pause(operation.target)
            return f"paused {operation.name}"
        case "resume":
            app.control.resume(operation.target)
            return f"resumed {operation.name}"
        case "cancel":
            answer = audit.cancel(app.broker, [operation.target])[operation.target]
            return f"cancel {operation.name}: {answer}{_others('cancel')}"
        case "replay":
            count = app.control.replay(operation.target, queue=operation.queue)
            if not count:
                return f"{operation.name} is no longer a dead letter"
            return f"replayed {operation.name}{_others('replay')}"


def _others(action: str) -> str:
    clause = impact.as_clause(action, audit.others(action))
    return clause and f"; {clause}"
