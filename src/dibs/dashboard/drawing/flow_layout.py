"""Places the boxes of a flow, and routes the arrows between them. Lengths are pixels.

On a wide screen, the depth decides a box's column. Within it, a box stands as close as it can to the boxes that it
follows. Arrows that skip a column get a lane there, so that none passes behind a box. On a phone, each box has a row,
and arrows that skip a row run down the left side. The states of jobs move nothing.
"""

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import NamedTuple

from dibs.ledger.flow_info import FlowBox

HEIGHT = 74
_ACROSS, _DOWN, _MARGIN = 32, 16, 8
#: Boxes get narrower until the columns fit into a window of 1280 pixels, which has room for six of the narrowest.
_WIDEST, _NARROWEST, _LAPTOP = 196, 164, 1160
#: The width on a phone, the gap between its rows, the distance between its lanes, and the room for all of them.
_PHONE, _BELOW, _LANE, _LANES = 320, 24, 12, 96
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
    box_width: int
    #: The top left corner of each box.
    corners: list[tuple[int, int]]
    arrows: list[Arrow]


def lay_out(boxes: Sequence[FlowBox]) -> Layout:
    """Return the picture of at least one box, from left to right."""
    depths = sorted({box.depth for box in boxes})
    width = max(_NARROWEST, min(_WIDEST, (_LAPTOP - 2 * _MARGIN + _ACROSS) // len(depths) - _ACROSS))
    columns = [depths.index(box.depth) for box in boxes]
    middles = _place(boxes, columns)
    top = min(min(column.values()) for column in middles) - HEIGHT // 2 - _MARGIN
    middles = [{place: middle - top for place, middle in column.items()} for column in middles]
    return Layout(
        width=_left(len(depths), width) - _ACROSS + _MARGIN,
        height=max(max(column.values()) for column in middles) + HEIGHT // 2 + _MARGIN,
        box_width=width,
        corners=[
            (_left(column, width), middles[column][place] - HEIGHT // 2) for place, column in enumerate(columns)
        ],
        arrows=[
            Arrow(_route(source, target, columns, middles, width), source in box.parents)
            for target, box in enumerate(boxes)
            for source in box.after
        ],
    )


def _place(boxes: Sequence[FlowBox], columns: Sequence[int]) -> list[dict[int, int]]:
    """Return, for each column, the height of the middle of its boxes, and of the lanes of earlier boxes."""
    last_use = {source: columns[target] for target, box in enumerate(boxes) for source in box.after}
    middles: list[dict[int, int]] = [{}]
    for column in range(columns[-1] + 1):
        before = middles[-1]
        own = {
            place: fmean([before[source] for source in box.after] or [0])
            for place, box in enumerate(boxes)
            if columns[place] == column
        }
        lanes = {place: float(middle) for place, middle in before.items() if last_use.get(place, 0) > column}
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


def _route(source: int, target: int, columns: Sequence[int], middles: Sequence[Mapping[int, int]], width: int) -> str:
    y = middles[columns[source]][source]
    parts = [f"M{_left(columns[source], width) + width} {y}"]
    for column in range(columns[source] + 1, columns[target] + 1):
        is_last = column == columns[target]
        x, previous, y = _left(column, width) - _MARGIN, y, middles[column][target if is_last else source]
        bend = x - (_ACROSS - _MARGIN) // 2
        parts.append(f"C{bend} {previous} {bend} {y} {x} {y}h{_MARGIN if is_last else _MARGIN + width}")
    return "".join(parts)


def _left(column: int, width: int) -> int:
    return _MARGIN + column * (width + _ACROSS)


def lay_out_down(boxes: Sequence[FlowBox]) -> Layout:
    """Return the picture of at least one box, from top to bottom. Its width does not depend on the boxes."""
    edges = [(source, target) for target, box in enumerate(boxes) for source in box.after]
    lanes = _assign_lanes([(source, target) for source, target in edges if target > source + 1])
    count = max(lanes.values(), default=0)
    gutter = min(_LANES, count * _LANE)
    left = _MARGIN + gutter + (_MARGIN if count else 0)
    width = _PHONE - _MARGIN - left
    tops = [_MARGIN + row * (HEIGHT + _BELOW) for row in range(len(boxes))]

    def route(source: int, target: int) -> str:
        if target == source + 1:
            return f"M{left + width // 2} {tops[source] + HEIGHT}V{tops[target]}"
        lane = left - _MARGIN - gutter * lanes[source, target] // count
        return f"M{left} {tops[source] + HEIGHT * 3 // 4}H{lane}V{tops[target] + HEIGHT // 4}H{left}"

    return Layout(
        width=_PHONE,
        height=tops[-1] + HEIGHT + _MARGIN,
        box_width=width,
        corners=[(left, top) for top in tops],
        arrows=[Arrow(route(source, target), source in boxes[target].parents) for source, target in edges],
    )


def _assign_lanes(edges: Sequence[tuple[int, int]]) -> dict[tuple[int, int], int]:
    """Return a lane from 1 for each edge between two rows. The edges from one row share theirs."""
    last_rows = dict(sorted(edges))
    busy_until: dict[int, int] = {}
    lanes: dict[int, int] = {}
    for source, last in last_rows.items():
        lanes[source] = next((lane for lane, end in busy_until.items() if end <= source), len(busy_until) + 1)
        busy_until[lanes[source]] = last
    return {(source, target): lanes[source] for source, target in edges}


def divide_bar(counts: Mapping[str, int]) -> list[tuple[str, float, float]]:
    """Return each state with the start and the width of its part of a bar, in percent."""
    sizes = {state: max(count, _LEAST_SHARE * sum(counts.values())) for state, count in counts.items()}
    parts, start = [], 0.0
    for state, size in sizes.items():
        width = 100 * size / sum(sizes.values())
        parts.append((state, round(start, 2), round(width, 2)))
        start += width
    return parts
