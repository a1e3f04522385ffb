"""What a key does: a state and a key make the next state, and perhaps an operation. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from dibs.top.panes import Row
from dibs.top.view import PANES, Cursor, Operation, Pane, UiState

#: By how many rows a key moves the cursor; pages are counted by the caller.
_MOVES = {"up": -1, "k": -1, "down": 1, "j": 1}
_VERBS: dict[str, tuple[Pane, str]] = {
    "p": ("queues", "Select a queue to pause or resume (1, ↑↓)."),
    "c": ("workers", "Select a running job to cancel (2, ↑↓)."),
    "r": ("failures", "Select a dead letter to replay (3, ↑↓). Retries run automatically."),
}


def press(
    state: UiState, key: str, rows: Mapping[Pane, Sequence[Row]], page: int
) -> tuple[UiState, Operation | None]:
    """Return what the user is at after a key, and what is to be done now.

    Args:
        state: what the user was at.
        key: its name.
        rows: the rows of each pane.
        page: how many rows a page is.
    """
    if state.question is not None:
        operation = state.question if key == "y" else None
        return replace(state, question=None, said="" if operation else "nothing changed"), operation
    if state.is_help:
        return replace(state, is_help=False), None
    state = replace(state, said="")
    match key:
        case "q":
            return replace(state, is_quitting=True), None
        case "?" | "h":
            return replace(state, is_help=True), None
        case "tab" | "right" | "back-tab" | "left":
            step = 1 if key in {"tab", "right"} else -1
            return replace(state, pane=PANES[(PANES.index(state.pane) + step) % len(PANES)]), None
        case "1" | "2" | "3":
            return replace(state, pane=PANES[int(key) - 1]), None
        case "p" | "c" | "r":
            return _ask(state, key, rows), None
        case _:
            return _move(state, key, rows[state.pane], page), None


def _ask(state: UiState, key: str, rows: Mapping[Pane, Sequence[Row]]) -> UiState:
    """Ask whether to do it to the row that is chosen, where that can be."""
    pane, hint = _VERBS[key]
    row = chosen(state, rows[pane]) if state.pane == pane else None
    if row is None or row.operation is None:
        return replace(state, said=hint)
    # The row that was asked about stays chosen, whatever comes above it.
    return replace(_choose(state, rows[pane], _place(state, rows[pane])), question=row.operation)


def chosen(state: UiState, rows: Sequence[Row]) -> Row | None:
    """Return the row of the pane in use that is chosen."""
    return rows[_place(state, rows)] if rows else None


def _place(state: UiState, rows: Sequence[Row]) -> int:
    return state.cursor(state.pane).place([row.key for row in rows])


def _move(state: UiState, key: str, rows: Sequence[Row], page: int) -> UiState:
    if not rows:
        return state
    place, last = _place(state, rows), len(rows) - 1
    steps = {**_MOVES, "page-up": -page, "page-down": page, "home": -last, "g": -last, "end": last, "G": last}
    if key not in steps:
        return state
    return _choose(state, rows, max(0, min(place + steps[key], last)))


def _choose(state: UiState, rows: Sequence[Row], place: int) -> UiState:
    return replace(state, cursors={**state.cursors, state.pane: Cursor(rows[place].key, place)})
