"""The workers that run schedules, and how the stored schedules follow their declarations."""

import zlib
from collections.abc import Collection, Iterable, Iterator, Sequence

import msgspec

from dibs.schedules.changes import Change, Put, Remove, Restore, Sleep
from dibs.schedules.records import Definition, Record


class Registration(msgspec.Struct, frozen=True, kw_only=True):
    """A worker as it registers with the broker: its queues, its schedules and its tasks."""

    #: In ms since 1970.
    started: int
    queues: tuple[str, ...]
    #: Its declared schedules, from `pack`.
    declared: bytes = b""
    #: The options of its tasks, from `pack_catalog`.
    catalog: bytes = b""
    #: It only enqueues the ticks that are due at its start.
    is_burst: bool = False


def pack(definitions: Sequence[Definition]) -> bytes:
    """Compress declarations, because every worker stores all of its own."""
    return zlib.compress(msgspec.json.encode(definitions)) if definitions else b""


def unpack(packed: bytes) -> list[Definition]:
    """Reverse `pack`."""
    return msgspec.json.decode(zlib.decompress(packed), type=list[Definition]) if packed else []


def up_since(record: Record, registrations: Iterable[Registration], now: int) -> int:
    """Return since when one of these workers has been able to run the schedule."""
    is_declared = record.definition.is_declared
    starts = [each.started for each in registrations if not is_declared or record.queue in each.queues]
    start = min(starts, default=now)
    return start if start <= now else 0  # the clock was set back


def reconcile(
    records: Iterable[Record], present: Collection[Registration], now: int, *, absent: Collection[Registration] = ()
) -> Iterator[Change]:
    """Yield the changes that make the declared schedules follow the workers. A paused one never ends.

    Args:
        records: the stored schedules. Those that were added at run time may be left out.
        present: the live workers, in the order in which they joined.
        now: in ms since 1970.
        absent: workers that may be reconnecting. Their schedules do not tick, but do not end or change either.
    """
    registrations = sorted([*absent, *present], key=lambda each: each.started)
    catalogs = {
        packed: {each.name: each for each in unpack(packed)} for packed in {r.declared for r in registrations}
    }

    def declared_by(workers: Iterable[Registration], *, must_consume: bool = True) -> dict[str, Definition]:
        kinds = dict.fromkeys((each.declared, each.queues) for each in reversed(list(workers)))
        return {
            name: definition
            for packed, queues in reversed(kinds)
            for name, definition in catalogs[packed].items()
            if definition.template.queue in queues or not must_consume
        }

    wanted, awake = declared_by(registrations), declared_by(present)
    declared = declared_by(registrations, must_consume=False)
    stored = {record.name: record for record in records if record.definition.is_declared}
    for name, record in stored.items():
        if name not in awake and not record.is_asleep:
            yield Sleep(name, is_asleep=True)
        if name not in declared and not record.is_paused and any(record.queue in each.queues for each in present):
            yield Remove(name)
    for name, definition in declared.items():  # stored although it cannot tick, so that operators see it
        if name not in wanted and name not in stored:
            yield Restore(name, Record.new(definition, now))
        elif name not in wanted and stored[name].definition != definition:
            yield from (Put(name, definition, now), Sleep(name, is_asleep=True))
    for name in awake:
        if name not in stored or stored[name].is_asleep or stored[name].definition != wanted[name]:
            yield Put(name, wanted[name], now)
