"""Key bindings: maps a state and a key to the next state and an optional operation. It does no I/O."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from dibs.errors import BadOption
from dibs.operations.tag_search import parse_search
from dibs.tools.top.panes import Row
from dibs.tools.top.view import PANES, Operation, Pane, RowSelection, UiState

#: The number of rows that a key moves the cursor. The caller supplies the size of a page.
_MOVES = {"up": -1, "k": -1, "down": 1, "j": 1}
_VERBS: dict[str, tuple[set[str], str]] = {
    "p": ({"pause", "resume"}, "Select a queue to pause or resume (1, ↑↓)."),
    "c": ({"cancel"}, "Select a running job to cancel (2, ↑↓)."),
    "r": ({"replay"}, "Select a dead letter to replay (3, ↑↓). Retries run automatically."),
}


def press(
    state: UiState, key: str, rows: Mapping[Pane, Sequence[Row]], page: int
) -> tuple[UiState, Operation | None]:
    """Return the state after a key press, and the operation to run, if any.

    Args:
        state: the state before the key press.
        key: the key's name.
        rows: the rows of each pane.
        page: the number of rows in a page.
    """
    if state.question is not None:
        operation = state.question if key == "y" else None
        return replace(state, question=None, said="" if operation else "nothing changed"), operation
    if state.is_help:
        return replace(state, is_help=False), None
    state = replace(state, said="")
    if state.prompt is not None:
        return _edit(state, state.prompt, key), None
    return _navigate(state, key, rows, page), None


def _edit(state: UiState, prompt: str, key: str) -> UiState:
    match key:
        case "escape":
            return replace(state, prompt=None)
        case "backspace":
            return replace(state, prompt=prompt[:-1])
        case "enter":
            try:
                return replace(state, prompt=None, tags=parse_search(prompt), pane="failures")
            except BadOption as error:
                return replace(state, said=str(error))
        case _:
            return replace(state, prompt=prompt + key) if len(key) == 1 and key.isprintable() else state


def _navigate(state: UiState, key: str, rows: Mapping[Pane, Sequence[Row]], page: int) -> UiState:
    match key:
        case "q":
            return replace(state, is_quitting=True)
        case "?" | "h":
            return replace(state, is_help=True)
        case "/":
            return replace(state, prompt="")
        case "escape":
            return replace(state, tags={})
        case "tab" | "right" | "back-tab" | "left":
            step = 1 if key in {"tab", "right"} else -1
            return replace(state, pane=PANES[(PANES.index(state.pane) + step) % len(PANES)])
        case "1" | "2" | "3":
            return replace(state, pane=PANES[int(key) - 1])
        case "p" | "c" | "r":
            return _ask(state, key, rows[state.pane])
        case _:
            return _move(state, key, rows[state.pane], page)


def _ask(state: UiState, key: str, rows: Sequence[Row]) -> UiState:
    """Ask for confirmation, if the key applies to the selected row."""
    verbs, hint = _VERBS[key]
    row = chosen(state, rows)
    if row is None or row.operation is None or row.operation.verb not in verbs:
        return replace(state, said=hint)
    # The row in question stays selected, even if new rows appear above it.
    return replace(_choose(state, rows, _place(state, rows)), question=row.operation)


def chosen(state: UiState, rows: Sequence[Row]) -> Row | None:
    """Return the selected row of the active pane."""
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
    return replace(state, cursors={**state.cursors, state.pane: RowSelection(rows[place].key, place)})
