"""Splits and joins columns: lists of the parts that stand at the same place in many values."""

import marshal
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import chain, islice, repeat
from operator import methodcaller
from typing import Any

Column = list[Any]


def is_identical(first: Any, second: Any) -> bool:
    """Tell whether two built-in values are equal and have the same types throughout. Other values give False."""
    try:
        return marshal.dumps(first, 2) == marshal.dumps(second, 2)  # later versions also tell shared parts apart
    except ValueError:
        return False


def is_uniform(keys: Column) -> bool:
    """Tell whether all items are equal."""
    return len(keys) == 1 or keys.count(keys[0]) == len(keys)


def group(keys: Iterable[Hashable]) -> Iterable[list[int]]:
    """Return the positions of each key."""
    groups = defaultdict[Hashable, list[int]](list)
    for position, key in enumerate(keys):
        groups[key].append(position)
    return groups.values()


def take(column: Column, positions: Sequence[int]) -> Column:
    """Return the items at these positions."""
    return list(map(column.__getitem__, positions))


def put(column: Column, positions: Sequence[int], items: Column) -> None:
    """Replace the items at these positions."""
    for position, item in zip(positions, items, strict=True):
        column[position] = item


def map_groups(change: Callable[[Column], Column], column: Column, keys: Column) -> Column:
    """Change the items of each key together. Like `change`, return the same list if nothing has changed."""
    if is_uniform(keys):
        return change(column)
    changed = column
    for positions in group(keys):
        items = take(column, positions)
        if (new := change(items)) is not items:
            changed = column.copy() if changed is column else changed
            put(changed, positions, new)
    return changed


def flatten(containers: Iterable[Iterable[Any]]) -> Column:
    """Return the items of all containers."""
    return list(chain.from_iterable(containers))


def values_in(mappings: Column) -> Column:
    """Return the values of all mappings."""
    return flatten(map(methodcaller("values"), mappings))


def unflatten(items: Iterable[Any], containers: Column) -> Iterator[Column]:
    """Return a list of items for each container, with its length."""
    return map(list, map(islice, repeat(iter(items)), map(len, containers)))
