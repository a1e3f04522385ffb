"""How jobs travel from a consumer to the executors and back: in batches, whose alike neighbours are columns.

    deliveries = join(group, [retried])  # a sequence of deliveries, of which only the last is an object
    for part in parts_of(deliveries):  # code that every job passes handles a whole group at once

A worker makes no object for a job of a group. It can still ask for any one delivery, as after a failure, and that
changes nothing for the others.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain, repeat
from typing import Any, overload

import msgspec
from msgspec.structs import astuple, replace

from dibs.model.message import Delivery, Message
from dibs.outcome import Done, Outcome, Run

#: Fewer jobs cost less as objects.
SMALLEST_GROUP = 8

Ended = tuple[Delivery, Outcome]


class Columns(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Messages that differ from `common` only in these fields. The last three are None if no job has a value."""

    common: Message
    ids: Sequence[str]
    tasks: Sequence[str]
    enqueued: Sequence[int]
    bodies: Sequence[bytes]
    dues: Sequence[int | None] | None = None
    expires: Sequence[int | None] | None = None
    headers: Sequence[dict[str, Any]] | None = None

    def select(self, choose: Callable[[Sequence[Any]], Sequence[Any]]) -> Columns:
        """Return the jobs that `choose` takes from each column."""
        return Columns(self.common, *[column and choose(column) for column in astuple(self)[1:]])

    def message(self, place: int) -> Message:
        """Return one message."""
        return replace(
            self.common,
            body=self.bodies[place],
            id=self.ids[place],
            task=self.tasks[place],
            headers=self.headers[place] if self.headers else {},
            properties={},
            enqueued=self.enqueued[place],
            due=self.dues[place] if self.dues else None,
            expires=self.expires[place] if self.expires else None,
        )

    def messages(self) -> list[Message]:
        """Return all messages, for a reader that changes none. They may share their empty dicts."""
        if self.dues or self.expires:
            return list(map(self.message, range(len(self.ids))))
        common = self.common
        columns = zip(self.bodies, self.ids, self.tasks, self.headers or repeat(common.headers), self.enqueued)  # noqa: B905
        return [
            replace(common, body=body, id=job_id, task=task, headers=headers, enqueued=enqueued)
            for body, job_id, task, headers, enqueued in columns
        ]


class _Sliced[T](Sequence[T]):
    """A sequence that makes an item when it is asked for one."""

    __slots__ = ()

    @overload
    def __getitem__(self, place: int) -> T: ...
    @overload
    def __getitem__(self, place: slice) -> Sequence[T]: ...
    def __getitem__(self, place: int | slice) -> T | Sequence[T]:
        places = range(len(self))
        return self._slice(places[place]) if isinstance(place, slice) else self._item(places[place])

    def __iter__(self) -> Iterator[T]:
        return map(self._item, range(len(self)))

    def _item(self, place: int) -> T:
        raise NotImplementedError

    def _slice(self, places: range) -> Sequence[T]:
        return list(map(self._item, places))


class Group(_Sliced[Delivery]):
    """Deliveries of one claim whose end changes only their own rows. `sql/claimed_rows.py` has the conditions."""

    __slots__ = ("claim", "columns", "seqs")

    def __init__(self, columns: Columns, seqs: Sequence[int], claim: int) -> None:
        self.columns = columns
        #: A delivery's receipt is its `seq` and this claim. The seqs ascend.
        self.seqs = seqs
        self.claim = claim

    def __len__(self) -> int:
        return len(self.seqs)

    def pick(self, places: Sequence[int]) -> Sequence[Delivery]:
        """Return the deliveries at these ascending places."""
        if len(places) < SMALLEST_GROUP or not places:
            return list(map(self._item, places))
        if len(places) == len(self.seqs):
            return self
        start, stop = places[0], places[-1] + 1

        def choose(column: Sequence[Any]) -> Sequence[Any]:
            return column[start:stop] if stop - start == len(places) else list(map(column.__getitem__, places))

        return Group(self.columns.select(choose), choose(self.seqs), self.claim)

    def _item(self, place: int) -> Delivery:
        return Delivery(message=self.columns.message(place), receipt=(self.seqs[place], self.claim))

    def _slice(self, places: range) -> Sequence[Delivery]:
        return self.pick(places) if places.step > 0 else super()._slice(places)


class DoneGroup(_Sliced[Ended]):
    """A group whose jobs are all done, each after a run and with its result."""

    __slots__ = ("ends", "jobs", "logs", "results", "starts")

    def __init__(
        self,
        jobs: Group,
        starts: Sequence[int],
        ends: Sequence[int],
        results: Sequence[bytes],
        logs: Sequence[list[str] | None],
    ) -> None:
        self.jobs = jobs
        self.starts, self.ends, self.results, self.logs = starts, ends, results, logs

    def __len__(self) -> int:
        return len(self.starts)

    def by_task(self) -> dict[str, tuple[Sequence[int], Sequence[int], Sequence[int]]]:
        """Return for each task when its jobs became ready, when they started and when they ended."""
        columns = self.jobs.columns
        tasks, since = columns.tasks, columns.enqueued
        if columns.dues:
            since = [due or enqueued for due, enqueued in zip(columns.dues, since, strict=True)]
        if tasks.count(tasks[0]) == len(tasks):
            return {tasks[0]: (since, self.starts, self.ends)}
        times: dict[str, list[int]] = {task: [] for task in set(tasks)}
        for task, own in zip(tasks, zip(since, self.starts, self.ends, strict=True), strict=True):
            times[task] += own
        return {task: (own[0::3], own[1::3], own[2::3]) for task, own in times.items()}

    def _item(self, place: int) -> Ended:
        return self.jobs[place], _to_done(self.starts[place], self.ends[place], self.results[place], self.logs[place])


def _to_done(started: int, ended: int, result: bytes, log: list[str] | None) -> Done:
    return Done(result, None, Run(started, ended, log or []))


class Batch[T](_Sliced[T]):
    """Deliveries or outcomes in several parts. Each part is a list or a group."""

    __slots__ = ("parts", "total")

    def __init__(self, parts: Sequence[Sequence[T]]) -> None:
        self.parts = parts
        self.total = sum(map(len, parts))

    def __len__(self) -> int:
        return self.total

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(self.parts)

    def _item(self, place: int) -> T:
        for part in self.parts:
            if place < len(part):
                return part[place]
            place -= len(part)
        raise IndexError(place)

    def _slice(self, places: range) -> Sequence[T]:
        if places.step != 1:
            return super()._slice(places)
        pieces, first = [], 0
        for part in self.parts:
            pieces.append(part[max(0, places.start - first) : max(0, places.stop - first)])
            first += len(part)
        return join(*pieces)


_GROUPS: tuple[type, ...] = (Group, DoneGroup)


def parts_of[T](batch: Sequence[T]) -> Sequence[Sequence[T]]:
    """Return the lists and groups that make up a sequence."""
    return getattr(batch, "parts", (batch,))


def join[T](*batches: Sequence[T]) -> Sequence[T]:
    """Return the items of all sequences as one. That is a new list, unless there are groups among them."""
    parts: list[Sequence[T]] = []
    loose: list[T] = []
    for batch in batches:
        for part in parts_of(batch):
            if type(part) in _GROUPS:
                parts += (loose, part) if loose else (part,)
                loose = []
            else:
                loose += part
    return Batch([*parts, loose] if loose else parts) if parts else loose


def with_outcomes(deliveries: Sequence[Delivery], *values: Sequence[Any]) -> Sequence[Ended]:
    """Return deliveries with their outcomes, given the starts, ends, results and logs of a `DoneGroup`."""
    parts: list[Sequence[Ended]] = []
    first = 0
    for part in parts_of(deliveries):
        own = [column[first : first + len(part)] for column in values]
        first += len(part)
        parts.append(
            DoneGroup(part, *own) if type(part) is Group else list(zip(part, map(_to_done, *own), strict=True))
        )
    return join(*parts)


def ungrouped[T](batch: Sequence[T]) -> Iterator[T]:
    """Yield the items that are in no group. Only these can have keys or a flow, or be redeliveries."""
    for part in parts_of(batch):
        if type(part) not in _GROUPS:
            yield from part
