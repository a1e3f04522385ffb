"""Renders a view as lines of text. It does no I/O, so it can be tested without a terminal."""

import textwrap
from collections.abc import Sequence

from dibs.brokers.contract import QueueInfo
from dibs.ledger.slots import busy
from dibs.tools.top import wording
from dibs.tools.top.cells import StyledLine, fit, left, one_line, width_of
from dibs.tools.top.panes import PaneContent, Row, body
from dibs.tools.top.view import PANES, Operation, Pane, View

#: A screen with fewer lines shows only the active pane.
_LOW = 14
#: The lines outside the panes: two above and two below.
_FRAME = 4
#: The most lines for an error or a note.
_NOTICE = 3
#: The most failures in a printed snapshot. More would scroll the other panes off a dumb terminal.
_LATEST = 10
#: The columns left of the panes, for the marker of the selected row.
_MARGIN = 2
#: The columns of the first line that the title and the clock take.
_AROUND_LOCATION = 20

_HELP = """\
Tab, 1 2 3     switch panes
↑ ↓ j k        select a row; also PgUp, PgDn, Home and End
p              pause or resume the selected queue
c              cancel the selected job
r              replay the selected dead letter
/              search jobs by tag, such as order_id=47*; Esc ends it
y, n           confirm or decline; any other key declines
q              quit
?              this help

"change" is the growth of the ready count per second. "done" and "failed"
are runs per second, averaged over a few seconds. Red numbers need
attention: dead letters, and ready jobs without a consumer."""

_QUESTIONS = {
    "pause": "Pause queue {}?",
    "resume": "Resume queue {}?",
    "cancel": "Cancel {}?",
    "replay": "Replay {}?",
}
_CANCEL_WARNING = "Other jobs of its executor may be restarted."
_KEYS: dict[Pane, str] = {"queues": "p pause/resume", "workers": "c cancel", "failures": "r replay"}


def draw(view: View, width: int, height: int) -> list[StyledLine]:
    """Return exactly `height` lines, none wider than `width`."""
    notice = _notice(view, width)
    room = max(height - _FRAME - len(notice), 0)
    if view.state.is_help:
        middle: list[StyledLine] = [((f"  {line}", ""),) for line in _HELP.splitlines()]
        detail = ""
    else:
        middle, detail = _panes(view, width, room)
    if view.state.prompt is not None:
        detail = view.state.said or "Search by tag, such as order_id=4711 or order_id=47*. Esc cancels."
    is_cancel = view.state.question is not None and view.state.question.verb == "cancel"
    foot = [((f" {_CANCEL_WARNING}", "warn") if is_cancel else (f" {detail}", "dim"),), _foot(view, width)]
    lines = [_head(view, width), _summary(view), *notice, *(middle + [()] * room)[:room], *foot]
    return [fit(line, width) for line in lines[:height]]


def draw_once(view: View, width: int) -> list[StyledLine]:
    """Return all panes without a limit on the height, for a pipe or a dumb terminal."""
    head = _head(view, min(width, width_of(view.location) + _AROUND_LOCATION))
    lines = [head, _summary(view), *_notice(view, width)]
    for pane in PANES:
        shown = body(pane, view, width)
        rows = shown.rows[:_LATEST] if pane == "failures" and not view.state.tags else shown.rows
        lines += [(), ((_title(shown), ""),), *(row.line for row in rows)]
        lines += [((shown.empty, ""),)] * (not shown.rows)
    return [fit(line, width) for line in lines]


def page_rows(height: int) -> int:
    """Return the number of rows that PgUp and PgDn move."""
    return max(1, (height - _FRAME) // len(PANES) - 2)


def _head(view: View, width: int) -> StyledLine:
    clock = wording.clock(view.now)
    name = "dibs top  "
    room = max(width - len(name) - len(clock) - 2, 0)
    return ((name, "title"), (left(view.location, room), ""), (f"  {clock}", "dim"))


def _summary(view: View) -> StyledLine:
    snapshot = view.snapshot
    if view.trouble:
        return (
            (
                "no answer" if snapshot is None else f"no answer; showing data from {wording.clock(snapshot.at)}",
                "bad",
            ),
        )
    if snapshot is None:
        return (("connecting …", "dim"),)
    ready = sum(info.ready for info in snapshot.queues)
    dead = sum(info.dead for info in snapshot.queues)
    slots = sum(worker.slots for worker in snapshot.workers)
    taken = sum(map(busy, snapshot.workers))
    throughput = view.rates.total
    return (
        (f"{wording.number(ready)} ready   {taken} of {slots} slots busy   ", ""),
        (f"{wording.per_second(throughput.done if throughput else None)} done   ", ""),
        (
            f"{wording.per_second(throughput.failed if throughput else None)} failed",
            "bad" if throughput and throughput.failed else "",
        ),
        (f"   {wording.number(dead)} dead", "bad" if dead else ""),
    )


def _notice(view: View, width: int) -> list[StyledLine]:
    """Return the lines for the error or note, and for queues whose ready jobs cannot start."""
    note = view.snapshot.note if view.snapshot is not None else ""
    text, style = (view.trouble, "bad") if view.trouble else (note, "warn")
    wrong: list[StyledLine] = [((line, style),) for line in textwrap.wrap(text, width)[:_NOTICE]]
    if view.snapshot is None or view.trouble:
        return wrong
    waiting = sorted((info for info in view.snapshot.queues if info.ready), key=lambda info: -info.ready)
    paused = [info for info in waiting if info.is_paused]
    lonely = [info for info in waiting if not info.consumers and not info.is_paused]
    return wrong + _named("no consumer", lonely, "bad") + _named("paused", paused, "warn")


def _named(what: str, queues: Sequence[QueueInfo], style: str) -> list[StyledLine]:
    """Return a line that names these queues, because their rows may be scrolled out of view."""
    names = ", ".join(f"{one_line(info.name)} ({wording.number(info.ready)} ready)" for info in queues)
    return [((f"{what}: {names}", style),)] if names else []


def _foot(view: View, width: int) -> StyledLine:
    state = view.state
    if state.prompt is not None:
        return ((f" /{state.prompt[-max(width - 3, 1) :]}█", "title"),)
    if state.question is not None:
        return ((f" {question(state.question)} ", "warn"), ("y/n", "title"))
    if state.is_help:
        return ((" any key: back", "dim"),)
    if state.said:
        return ((f" {state.said}", "title"),)
    keys = "c cancel  r replay" if state.tags and state.pane == "failures" else _KEYS[state.pane]
    search = "Esc end search" if state.tags else "/ search"
    return ((f" {keys}   ↑↓ select   Tab pane   {search}   ? help   q quit", "dim"),)


def question(operation: Operation) -> str:
    """Return the confirmation prompt of an operation."""
    return _QUESTIONS[operation.verb].format(operation.name)


def _panes(view: View, width: int, room: int) -> tuple[list[StyledLine], str]:
    """Return the lines of all panes, and the details of the selected row."""
    pane = view.state.pane
    shown: tuple[Pane, ...] = PANES if room + _FRAME >= _LOW else (pane,)
    bodies: dict[Pane, PaneContent] = {name: body(name, view, width - _MARGIN) for name in shown}
    heights = share([max(len(made.rows), 1) for made in bodies.values()], shown.index(pane), room - len(shown))
    lines: list[StyledLine] = []
    has_air = sum(heights) + 2 * len(shown) - 1 <= room
    for (name, made), height in zip(bodies.items(), heights, strict=True):
        lines += [()] * (has_air and bool(lines))
        lines += _pane(view, name, made, height, width)
    chosen = _chosen(view, pane, bodies[pane].rows)
    return lines, "" if chosen is None else bodies[pane].rows[chosen].detail


def share(wants: Sequence[int], first: int, room: int) -> list[int]:
    """Return the number of rows of each pane. Unused rows go to the pane `first`, then to the others."""
    each = max(room, 0) // len(wants)
    given = [min(want, each) for want in wants]
    for place in sorted(range(len(wants)), key=lambda place: place != first):
        given[place] += max(0, min(wants[place] - given[place], room - sum(given)))
    return given


def _chosen(view: View, pane: Pane, rows: Sequence[Row]) -> int | None:
    return view.state.cursor(pane).place([row.key for row in rows]) if rows else None


def _pane(view: View, pane: Pane, made: PaneContent, height: int, width: int) -> list[StyledLine]:
    is_active = view.state.pane == pane
    chosen = _chosen(view, pane, made.rows) or 0
    top = max(0, min(chosen - height // 2, len(made.rows) - height))
    shown = made.rows[top : top + height]
    more = "↑" * (top > 0) + "↓" * (top + len(shown) < len(made.rows))
    title = ("▸ " if is_active else "  ") + left(_title(made, more), width - _MARGIN)
    lines: list[StyledLine] = [((title, "head" if is_active else "rest"),)]
    if not shown:
        return [*lines, ((f"  {made.empty}", "dim"),)][: height + 1]
    for place, row in enumerate(shown, top):
        is_chosen = is_active and place == chosen
        lines.append((("▸ " if is_chosen else "  ", "title"), *(_lit(row.line) if is_chosen else row.line)))
    return lines


def _title(made: PaneContent, more: str = "") -> str:
    """Return a pane's header, with arrows towards the rows that are out of view."""
    return left(f"{made.name} {made.count or ''} {more}", made.room) + made.heads


def _lit(line: StyledLine) -> StyledLine:
    """Highlight the selected row: make it bold, and keep its colours."""
    return tuple((text, f"{style} title".strip() if style != "dim" else "title") for text, style in line)
