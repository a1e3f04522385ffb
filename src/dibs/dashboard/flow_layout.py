"""Places the boxes of a flow in columns, and routes the arrows between them. Lengths are pixels.

The depth decides a box's column. Within it, a box stands as close as it can to the boxes that it follows. Arrows that
skip a column get a lane there, so that none passes behind a box. The states of jobs move nothing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import NamedTuple

from dibs.ledger.flow_info import FlowBox

WIDTH, HEIGHT = 196, 74
_ACROSS, _DOWN, _MARGIN = 44, 16, 8
#: The least share of a bar that a state gets, so that one dead job among 100,000 is seen.
_LEAST_SHARE = 0.03


class Arrow(NamedTuple):
    """The way from one box to another."""

    #: In SVG's syntax.
    path: str
    is_fan_out: bool


class Layout(NamedTuple):
    """A flow's picture."""

    width: int
    height: int
    #: The top left corner of each box.
    corners: list[tuple[int, int]]
    arrows: list[Arrow]


def lay_out(boxes: Sequence[FlowBox]) -> Layout:
    """Return the picture of at least one box."""
    depths = sorted({box.depth for box in boxes})
    columns = [depths.index(box.depth) for box in boxes]
    middles = _place(boxes, columns)
    top = min(min(column.values()) for column in middles) - HEIGHT // 2 - _MARGIN
    middles = [{place: middle - top for place, middle in column.items()} for column in middles]
    return Layout(
        width=_left(len(depths)) - _ACROSS + _MARGIN,
        height=max(max(column.values()) for column in middles) + HEIGHT // 2 + _MARGIN,
        corners=[(_left(column), middles[column][place] - HEIGHT // 2) for place, column in enumerate(columns)],
        arrows=[
            Arrow(_route(source, target, columns, middles), source in box.parents)
            for target, box in enumerate(boxes)
            for source in box.after
        ],
    )


def _place(boxes: Sequence[FlowBox], columns: Sequence[int]) -> list[dict[int, int]]:
    """Return, for each column, the height of the middle of its boxes, and of the lanes of earlier boxes."""
    reach = {source: columns[target] for target, box in enumerate(boxes) for source in box.after}
    middles: list[dict[int, int]] = [{}]
    for column in range(columns[-1] + 1):
        before = middles[-1]
        own = {
            place: fmean([before[source] for source in box.after] or [0])
            for place, box in enumerate(boxes)
            if columns[place] == column
        }
        lanes = {place: float(middle) for place, middle in before.items() if reach.get(place, 0) > column}
        middles.append(_stack(own | lanes, {place: HEIGHT * (place in own) for place in own | lanes}))
    return middles[1:]


def _stack(wanted: Mapping[int, float], heights: Mapping[int, int]) -> dict[int, int]:
    """Push overlapping items down, and then move all up until the boxes are on average where they were wanted."""
    middles: dict[int, float] = {}
    free = float("-inf")
    for place in sorted(wanted, key=wanted.__getitem__):
        middles[place] = max(wanted[place], free + heights[place] / 2)
        free = middles[place] + heights[place] / 2 + _DOWN
    shift = fmean(middles[place] - wanted[place] for place in wanted if heights[place])
    return {place: round(middle - shift) for place, middle in middles.items()}


def _route(source: int, target: int, columns: Sequence[int], middles: Sequence[Mapping[int, int]]) -> str:
    y = middles[columns[source]][source]
    parts = [f"M{_left(columns[source]) + WIDTH} {y}"]
    for column in range(columns[source] + 1, columns[target] + 1):
        is_last = column == columns[target]
        x, previous, y = _left(column) - _MARGIN, y, middles[column][target if is_last else source]
        bend = x - (_ACROSS - _MARGIN) // 2
        parts.append(f"C{bend} {previous} {bend} {y} {x} {y}h{_MARGIN if is_last else _MARGIN + WIDTH}")
    return "".join(parts)


def _left(column: int) -> int:
    return _MARGIN + column * (WIDTH + _ACROSS)


def divide_bar(counts: Mapping[str, int]) -> list[tuple[str, float, float]]:
    """Return each state with the start and the width of its part of a bar, in percent."""
    sizes = {state: max(count, _LEAST_SHARE * sum(counts.values())) for state, count in counts.items()}
    parts, start = [], 0.0
    for state, size in sizes.items():
        width = 100 * size / sum(sizes.values())
        parts.append((state, round(start, 2), round(width, 2)))
        start += width
    return parts
