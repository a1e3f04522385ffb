"""The live screen: draws the poller's snapshots, and handles key presses."""

import time
from collections.abc import Callable

from msgspec.structs import replace

from dibs.app import Dibs
from dibs.model.message import now_ms
from dibs.model.selection import Terms
from dibs.tools.top.cells import one_line
from dibs.tools.top.drawing import draw, page_rows
from dibs.tools.top.key_bindings import press
from dibs.tools.top.panes import rows
from dibs.tools.top.poller import OperationResult, Poller, PollerEvent, Trouble
from dibs.tools.top.snapshot import TopSnapshot, rates, recent, take_snapshot
from dibs.tools.top.terminal import Terminal
from dibs.tools.top.view import PANES, UiState, View

#: Seconds without a snapshot before the screen reports that there is no answer.
_SILENCE = 5.0
#: Seconds between the two snapshots of `peek`. Workers report once a second.
_GAP = 1.5


def peek(app: Dibs, tags: Terms, sleep: Callable[[float], None] = time.sleep) -> View:
    """Return the current view. It takes two snapshots to measure the rates."""
    first = take_snapshot(app, tags, now_ms)
    sleep(_GAP)
    last = take_snapshot(app, tags, now_ms)
    return View(
        location=one_line(app.broker.location),
        now=last.at,
        snapshot=last,
        rates=rates([first, last]),
        state=UiState(tags=tags),
    )


class Live:
    """The interactive screen."""

    def __init__(self, app: Dibs, tags: Terms, interval: float, terminal: Terminal) -> None:
        self._terminal = terminal
        self._interval = interval
        self._location = one_line(app.broker.location)
        self._state = UiState(tags=tags, pane="failures" if tags else "queues")
        self._snapshots: list[TopSnapshot] = []
        self._trouble = ""
        self._last_event = time.monotonic()
        self._poller = Poller(app, tags, interval, terminal.wake)

    def run(self) -> None:
        """Show the screen until the user quits."""
        try:
            while not self._state.is_quitting:
                for event in self._poller.take():
                    self._on_event(event)
                view, size = self._view(), self._terminal.size
                self._terminal.paint(draw(view, *size), size)
                for key in self._terminal.read(1.0):
                    self._press(key, size[1])
                    if self._state.question is not None:
                        break  # keys that were typed before the question appeared must not answer it
        except EOFError:
            pass  # the terminal is gone
        finally:
            self._poller.close()

    def _on_event(self, event: PollerEvent) -> None:
        match event:
            case TopSnapshot():
                self._snapshots = recent([*self._snapshots, event])
                self._trouble = ""
            case Trouble(text):
                self._trouble = one_line(text)
            case OperationResult(text):
                self._state = replace(self._state, said=text)
            case Exception():
                raise event
        self._last_event = time.monotonic()

    def _view(self) -> View:
        trouble = self._trouble
        silence = time.monotonic() - self._last_event
        if silence > max(_SILENCE, 2 * self._interval) and not trouble:
            trouble = f"No answer for {silence:.0f} s."
        return View(
            location=self._location,
            now=now_ms(),
            snapshot=self._snapshots[-1] if self._snapshots else None,
            rates=rates(self._snapshots),
            state=self._state,
            trouble=trouble,
        )

    def _press(self, key: str, height: int) -> None:
        view = self._view()
        self._state, operation = press(
            self._state, key, {pane: rows(pane, view) for pane in PANES}, page_rows(height)
        )
        if self._state.tags != view.state.tags:
            self._poller.search(self._state.tags)
        if operation is not None:
            self._state = replace(self._state, said=f"{operation.verb} {operation.name} …")
            self._poller.do(operation)
