"""The content of the screen as values: the latest snapshot, the state of the interface, and any error."""

from collections.abc import Mapping
from typing import Literal

import msgspec

from dibs.model.selection import Terms
from dibs.tools.top.snapshot import Rates, TopSnapshot

#: The panes, from top to bottom.
Pane = Literal["queues", "workers", "failures"]
PANES: tuple[Pane, ...] = ("queues", "workers", "failures")


class Operation(msgspec.Struct, frozen=True):
    """A change that the user requests."""

    verb: Literal["pause", "resume", "cancel", "replay"]
    #: The queue's name, or the job's id.
    target: str
    #: The queue of a dead letter.
    queue: str = ""
    #: The target's name in messages.
    name: str = ""


class RowSelection(msgspec.Struct, frozen=True):
    """The selected row of a pane: the row with this key or, if that is gone, the row at this index."""

    key: str = ""
    index: int = 0

    def place(self, keys: list[str]) -> int:
        """Return the index of the selected row among these keys."""
        if self.key in keys:
            return keys.index(self.key)
        return max(0, min(self.index, len(keys) - 1))


class UiState(msgspec.Struct, frozen=True):
    """The state that keys change."""

    pane: Pane = "queues"
    cursors: Mapping[Pane, RowSelection] = {}
    #: The operation that awaits confirmation.
    question: Operation | None = None
    is_help: bool = False
    #: The current search. While there is one, its jobs replace the failures.
    tags: Terms = {}
    #: The text in the search prompt; None while the prompt is closed.
    prompt: str | None = None
    #: The result of the last operation.
    said: str = ""
    is_quitting: bool = False

    def cursor(self, pane: Pane) -> RowSelection:
        """Return the cursor of a pane."""
        return self.cursors.get(pane, RowSelection())


class View(msgspec.Struct, frozen=True, kw_only=True):
    """All data from which a screen is drawn."""

    #: The broker's location.
    location: str
    #: In ms since 1970.
    now: int
    #: None: there has been no answer yet.
    snapshot: TopSnapshot | None
    rates: Rates = Rates()
    state: UiState = UiState()
    #: Why the broker is unavailable, or "".
    trouble: str = ""
