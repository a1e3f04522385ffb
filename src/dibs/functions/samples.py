"""Picks the few items of a long list that show all of its changes, so that a large argument is cheap to check.

The items are read as columns, such as one field of all objects, and the loops over a column run in C. Of the values
in a column that change in the same way, the first stands for the others.
"""

import datetime as dt
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate, chain, compress, count, islice, repeat
from operator import attrgetter, is_, ne
from typing import Any

import msgspec

from dibs.model.codec import SCALARS
from dibs.model.serialization.value_paths import field_names

#: A shorter list is compared item by item.
_FEWEST_ITEMS = 16
#: Dicts with more keys, and longer tuples, are taken to have one annotation for all of their values.
MOST_COLUMNS = 100

_Column = Sequence[Any]


def pick_samples(sent: _Column, received: _Column) -> Iterable[int]:
    """Return the indexes of the items that must be compared, in order."""
    if len(sent) < _FEWEST_ITEMS or len(sent) != len(received):
        return range(min(len(sent), len(received)))
    try:
        return sorted(_pick(list(sent), list(received)))
    except Exception:  # noqa: BLE001 -- a class of the user's may raise anything
        return range(len(sent))


def has_zone_rules(moment: dt.datetime) -> bool:
    """Tell whether a datetime has a zone whose offset depends on the date."""
    return moment.tzinfo is not None and moment.tzinfo.utcoffset(None) is None


def _pick(sent: _Column, received: _Column) -> set[int]:
    kinds = set(map(type, sent))
    if kinds <= SCALARS and sent == received:
        return set()
    if len(kinds) == 1 and len(set(map(type, received))) == 1:
        return {0, *_pick_of_one_type(sent, received)}
    by_received = len(kinds) == 1
    types = list(map(type, received if by_received else sent))
    picked = set[int]()
    for kind in set(types):
        mask = list(map(is_, types, repeat(kind)))
        if found := _pick(list(compress(sent, mask)), list(compress(received, mask))):
            indexes = list(compress(count(), mask))
            picked.update(indexes[index] for index in found)
    return picked


def _pick_of_one_type(sent: _Column, received: _Column) -> Iterable[int]:
    first, arriving = sent[0], received[0]
    if type(first) is dict and type(arriving) is dict:
        return _pick_dicts(sent, received)
    if isinstance(first, list | tuple) and isinstance(arriving, list | tuple) and not hasattr(first, "__dict__"):
        return _pick_sequences(sent, received)
    if isinstance(first, dict | list | tuple | set | frozenset):
        return range(len(sent))
    if (names := field_names(type(first))) is not None and field_names(type(arriving)) is not None:
        return _pick_records(sent, received, names)
    picked = _first_difference(sent, received)
    if isinstance(first, dt.datetime):
        zones = list(map(id, map(attrgetter("tzinfo"), sent)))
        last_of_zone = dict(zip(zones, count())).values()
        picked += islice((index for index in last_of_zone if has_zone_rules(sent[index])), 1)
    return picked


def _pick_sequences(sent: _Column, received: _Column) -> Iterable[int]:
    sizes = list(map(len, sent))
    if sizes != list(map(len, received)):
        return range(len(sent))
    if isinstance(received[0], tuple) and sizes[0] <= MOST_COLUMNS and sizes.count(sizes[0]) == len(sizes):
        items, arriving, step = _flatten(sent), _flatten(received), sizes[0]
        return chain.from_iterable(_pick(items[place::step], arriving[place::step]) for place in range(step))
    return _containers(_pick(_flatten(sent), _flatten(received)), sizes)


def _pick_dicts(sent: _Column, received: _Column) -> Iterable[int]:
    sizes, keys, arriving_keys = list(map(len, sent)), _flatten(sent), _flatten(received)
    if len(keys) != len(arriving_keys):
        return range(len(sent))
    picked = _containers(_pick(keys, arriving_keys), sizes)
    if len(names := set(keys)) <= MOST_COLUMNS and names == set(arriving_keys):
        for name in names:
            picked += _pick(*(list(map(dict.get, side, repeat(name))) for side in (sent, received)))
        return picked
    return picked + _containers(_pick(*(_flatten(map(dict.values, side)) for side in (sent, received))), sizes)


def _pick_records(sent: _Column, received: _Column, names: tuple[str, ...]) -> Iterable[int]:
    others = set[str](getattr(type(sent[0]), "__private_attributes__", ()))  # pydantic
    if hasattr(sent[0], "__dict__"):
        others.update(*map(vars, sent))
    if getattr(sent[0], "__pydantic_extra__", None) is not None:
        others.update(*map(attrgetter("__pydantic_extra__"), sent))
    picked = set[int]()
    for name in others.union(names):
        columns = [list(map(getattr, side, repeat(name), repeat(msgspec.UNSET))) for side in (sent, received)]
        picked.update(_pick(*columns) if name in names else _first_difference(*columns))  # others may form cycles
    return picked


def _first_difference(sent: _Column, received: _Column) -> list[int]:
    return [] if sent == received else list(islice(compress(count(), map(ne, sent, received)), 1))


def _flatten(containers: Iterable[Any]) -> list[Any]:
    return list(chain.from_iterable(containers))


def _containers(indexes: set[int], sizes: list[int]) -> list[int]:
    """Return the containers to which these items of a flattened column belong."""
    ends = list(accumulate(sizes)) if indexes else []
    return [bisect_right(ends, index) for index in indexes]
