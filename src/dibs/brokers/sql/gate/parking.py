"""Parks gated jobs and merges calls. Only the transitions call the functions that write."""

from __future__ import annotations

import functools
import json
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import DUE, IS_PARKED, PARKED
from dibs.model.keys import KEYS, Keys, read_keys
from dibs.model.merging import Merges
from dibs.model.message import Message, now_ms

#: A job's header with the keys, for `decode_keys`.
HEADER = f"""CAST(iif(json_valid(headers), json_extract(headers, '$."{KEYS}"'), NULL) AS BLOB)"""
#: The jobs that hold their keys. Lower receipts belong to `dibs move`, and an expired job is only being buried.
#: Served by dibs_running.
HOLDERS = "dibs_jobs WHERE state = 2 AND receipt >= 1 << 40 AND headers NOTNULL AND ifnull(expires >= started, 1)"
#: If this many jobs of one key are parked together, they go straight to its line, and no claim has to move them.
_LONG_LINE = 1000

# A plus sign hides a result column's type from the converters of the connection of `enqueue_in`.
# Served by the index of the ids.
_FIND = f"""
SELECT +seq, +queue, {HEADER} FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(?)) AND +state < 2 AND headers NOTNULL
"""  # noqa: S608 -- of constants
_DROP_CALL = "DELETE FROM dibs_jobs WHERE id = ?"
# Served by the primary keys.
_PARK = f"""
UPDATE dibs_jobs SET state = 1, due = {PARKED} + max(0, min(ifnull({DUE}, 0), {PARKED - 1})) WHERE seq = ?
"""  # noqa: S608
_INDEX = f"""
INSERT OR REPLACE INTO dibs_waiting (place, of_queue, rank, unique_key, not_before, deadline, line)
SELECT seq, ?5, priority, nullif(?2, ''), due - {PARKED}, expires, iif(due - {PARKED} <= ?4, ?3, NULL)
FROM dibs_jobs WHERE seq = ?1
"""  # noqa: S608
_UNINDEX = "DELETE FROM dibs_waiting WHERE place IN (SELECT value FROM json_each(?))"
# As `merging.bring_forward`. If either expiry is NULL, for never, so is the maximum.
_BRING_FORWARD = f"""
UPDATE dibs_jobs SET due = iif(attempt > 1 OR crashes, due, min(due, {PARKED} + ?)),
    priority = max(priority, ?), expires = max(expires, ?)
WHERE seq = ?
"""  # noqa: S608
_SET_KEYS = f"""UPDATE dibs_jobs SET headers = json_set(headers, '$."{KEYS}"', json(?)) WHERE seq = ?"""  # noqa: S608
# Served by dibs_waiting_unique.
_WAITING = f"""
SELECT +seq, +id, +queue, {HEADER}, CAST(headers AS BLOB), (SELECT +queue FROM dibs_jobs WHERE id = ?3)
FROM dibs_waiting CROSS JOIN dibs_jobs ON seq = place
WHERE unique_key = ?1 AND {IS_PARKED} AND instr(headers, ?1) AND ifnull(expires >= ?2, 1) AND id != ?4
ORDER BY max(not_before, ?2), seq LIMIT 1
"""  # noqa: S608
_RUNNING = f"""
SELECT {HEADER}, +id, CAST(headers AS BLOB) FROM {HOLDERS} AND id NOT IN (SELECT job FROM dibs_cancels)
"""  # noqa: S608
# Served by dibs_waiting_line.
_BLOCKED_QUEUES = """
SELECT name FROM dibs_queues WHERE EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = name AND line > '')
"""
# Served by dibs_delayed alone, except for the jobs that it finds.
_UNINDEXED = f"""
SELECT id FROM dibs_jobs WHERE queue IN (SELECT value FROM json_each(?)) AND {IS_PARKED}
AND NOT EXISTS (SELECT 1 FROM dibs_waiting WHERE place = seq AND of_queue = queue)
"""  # noqa: S608


@functools.lru_cache(4096)
def decode_keys(header: bytes | None) -> Keys | None:
    """Return the keys in a value of `HEADER`."""
    try:
        return read_keys({KEYS: msgspec.json.decode(header)}) if header else None
    except (ValueError, RecursionError):
        return None


def admit(connection: Connection, calls: Sequence[Message]) -> Merges:
    """Park or merge the gated jobs among new calls, whose rows were just inserted.

    A merged call's row is deleted. The result maps its id to that of the job that does the work.
    """
    gated = [(call, keys) for call in calls if call.headers and (keys := read_keys(call.headers))]
    park(connection, [call.id for call, keys in gated if not keys.unique])
    rows = connection.execute(_RUNNING).fetchall() if any(keys.skips for _, keys in gated) else []
    running = {keys.unique: (job_id, headers) for header, job_id, headers in rows if (keys := decode_keys(header))}
    merged = Merges()
    for call, keys in gated:
        if not keys.unique:
            continue
        job = _bring_forward(connection, call, keys) or (running.get(keys.unique) if keys.skips else None)
        if job is None:
            park(connection, [call.id])
        else:
            merged.add(call, job[0], _decode_headers(job[1]))
            connection.execute(_DROP_CALL, (call.id,))
    return merged


def _decode_headers(data: bytes) -> dict[str, Any]:
    try:
        return msgspec.json.decode(data, type=dict[str, Any])
    except (ValueError, RecursionError):
        return {}


def _bring_forward(connection: Connection, call: Message, keys: Keys) -> tuple[str, bytes] | None:
    """Merge a call into the waiting job of its key, and return that job's id and headers."""
    now = now_ms()
    rows = connection.execute(_WAITING, (keys.unique, now, call.id, keys.follows)).fetchall()
    for seq, job_id, queue, header, headers, called in rows:
        prefix, before = called.removesuffix(call.queue), decode_keys(header) or keys
        own = queue.removeprefix(prefix)
        if (after := before.with_queue(own, call.queue)) is not before:
            connection.execute(_SET_KEYS, (msgspec.json.encode(after).decode(), seq))
        connection.execute(_BRING_FORWARD, (max(0, call.due or 0), call.priority, call.expires, seq))
        connection.executemany(_INDEX, [(seq, keys.unique, "", now, prefix + name) for name in after.waits_in(own)])
        return str(job_id), headers
    return None


def park(connection: Connection, ids: Sequence[str]) -> None:
    """Park the gated jobs among these."""
    rows = connection.execute(_FIND, (json.dumps(ids),)).fetchall() if ids else []
    gated = sorted((seq, queue, keys) for seq, queue, header in rows if (keys := decode_keys(header)))
    if not gated:
        return
    now, counts = now_ms(), Counter(keys.limit_key for _, _, keys in gated)
    connection.executemany(_PARK, [(seq,) for seq, _, _ in gated])
    unindex(connection, [seq for seq, _, _ in gated])  # stale rows of other queues
    places = [
        (seq, keys.unique, keys.limit_key if counts[keys.limit_key] >= _LONG_LINE else "", now, queue)
        for seq, own, keys in gated
        for queue in _stored_queues(own, keys)
    ]
    connection.executemany(_INDEX, places)


def _stored_queues(own: str, keys: Keys) -> list[str]:
    """Return the queues in which a job waits, with the namespace that its own queue has."""
    names = [name for name in keys.queues if f".{own}".endswith(f".{name}")]
    return [own.removesuffix(max(names, key=len)) + name for name in keys.queues] if names else [own]


def gated_ids(messages: Iterable[Message]) -> list[str]:
    """Return the ids of the messages that have keys."""
    return [message.id for message in messages if KEYS in message.headers and read_keys(message.headers)]


def unindex(connection: Connection, seqs: Sequence[int]) -> None:
    """Remove jobs that are no longer parked from `dibs_waiting`."""
    connection.execute(_UNINDEX, (json.dumps(seqs),))


def find_unindexed(connection: Connection, queues_json: str) -> list[str]:
    """Return the parked jobs that the `dibs move` of an older version has brought to these queues."""
    return [job_id for (job_id,) in connection.execute(_UNINDEXED, (queues_json,))]


def blocked_queues(connection: Connection) -> list[str]:
    """Return the queues whose workers must be woken when a key gets room."""
    return [name for (name,) in connection.execute(_BLOCKED_QUEUES)]
