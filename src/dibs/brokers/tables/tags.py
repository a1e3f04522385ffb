"""The search index of tags, `dibs_tags`. Begins and ends no transaction.

The index only proposes candidates, and a job's headers decide. An older version of dibs deletes a job without its
tags and may use the id again; `find_orphans` finds what it left.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.model.headers import read_tags
from dibs.model.selection import TagFilter, match_all

#: A search by prefix reads this many of the newest rows first. A prefix that most jobs have then needs no sorting.
_NEWEST = 10_000
#: Of the older matches, this many are selected before all others are sorted. A page rarely needs more.
_TOP = 256

_INSERT = "INSERT INTO dibs_tags (job, name, text) VALUES (?, ?, CAST(? AS BLOB))"
# Served by dibs_tags_of.
_REMOVE = "DELETE FROM dibs_tags WHERE job IN (SELECT value FROM json_each(?))"
_REMOVE_ORPHANS = _REMOVE + " AND NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE id = job)"  # noqa: S608
_OF_JOBS = """
SELECT number FROM dibs_jobs CROSS JOIN dibs_tags INDEXED BY dibs_tags_of ON job = id
WHERE seq IN (SELECT value FROM json_each(:seqs)) AND name = :name AND text BETWEEN :low AND :high
      AND number < :before ORDER BY number DESC
"""
# Served by dibs_tags_by_text.
_COUNT = """
SELECT count(*) FROM (SELECT 1 FROM dibs_tags WHERE name = :name AND text BETWEEN :low AND :high LIMIT :most)
"""
_EXACT = "SELECT number FROM dibs_tags WHERE name = :name AND text = :low AND number < :before ORDER BY number DESC"
_PREFIX = """
SELECT number FROM dibs_tags WHERE name = :name AND text BETWEEN :low AND :high AND +number < :first
ORDER BY +number DESC
"""
# Ids grow with time, so a backward scan meets the newest rows first, and the sorter discards the others at once.
_TOP_PREFIX = """
SELECT number FROM (
    SELECT number FROM dibs_tags WHERE name = :name AND text BETWEEN :low AND :high AND +number < :first
    ORDER BY text DESC LIMIT -1
) ORDER BY number DESC LIMIT :top
"""
# Served by the primary key.
_LAST = "SELECT ifnull(max(number), 0) FROM dibs_tags WHERE number < :before"
_NEWEST_PREFIX = """
SELECT number FROM dibs_tags
WHERE number >= :first AND number < :before AND +name = :name AND +text BETWEEN :low AND :high ORDER BY number DESC
"""
_ORPHANS = """
SELECT count(*), max(number),
       json_group_array(job) FILTER (WHERE NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE id = job))
FROM (SELECT number, job FROM dibs_tags WHERE number > ? ORDER BY number LIMIT ?)
"""
_HEADERS = msgspec.json.Decoder(dict[str, Any])


def read_headers(stored: str | None) -> dict[str, Any]:
    """Decode the column `headers`. Invalid JSON counts as no headers."""
    try:
        return _HEADERS.decode(stored) if stored else {}
    except (msgspec.DecodeError, RecursionError):
        return {}


def match(filters: Collection[TagFilter], stored: str | None) -> bool:
    """Tell whether the tags in the column `headers` meet every condition."""
    return not filters or match_all(filters, read_tags(read_headers(stored)))


def store(connection: Connection, tags: Mapping[str, Mapping[str, str]]) -> None:
    """Replace the indexed tags of jobs, which are given by id."""
    if tags:
        remove(connection, tags)
        connection.executemany(_INSERT, [(job, *tag) for job, own in tags.items() for tag in own.items()])


def remove(connection: Connection, ids: Collection[str]) -> None:
    """Delete the indexed tags of these jobs."""
    connection.execute(_REMOVE, (json.dumps(list(ids)),))


def find_orphans(connection: Connection, after: int, limit: int) -> tuple[list[str], int]:
    """Check `limit` rows. Return the ids that have no job, and the next value of `after`, which is 0 at the end."""
    count, last, ids = connection.execute(_ORPHANS, (after, limit)).fetchone()
    return json.loads(ids), last if count == limit else 0


def remove_orphans(connection: Connection, ids: Collection[str]) -> None:
    """Delete the tags of these ids, unless a job has the id again."""
    connection.execute(_REMOVE_ORPHANS, (json.dumps(list(ids)),))


def count(connection: Connection, tag: TagFilter, most: int) -> int:
    """Count the rows that match, up to `most`."""
    return int(connection.execute(_COUNT, _parameters(tag) | {"most": most}).fetchone()[0])


def search(connection: Connection, tag: TagFilter, before: int, seqs: Sequence[int] | None) -> Iterator[int]:
    """Yield the numbers of the rows that match, downwards from `before`. With `seqs`, only those of these jobs."""
    parameters = _parameters(tag) | {"before": before}
    if seqs is not None:
        yield from _numbers(connection, _OF_JOBS, parameters | {"seqs": json.dumps(seqs)})
    elif tag.is_prefix:
        parameters["first"] = connection.execute(_LAST, parameters).fetchone()[0] - _NEWEST
        yield from _numbers(connection, _NEWEST_PREFIX, parameters)
        top = list(_numbers(connection, _TOP_PREFIX, parameters | {"top": _TOP}))
        yield from top
        if len(top) == _TOP:
            yield from _numbers(connection, _PREFIX, parameters | {"first": top[-1]})
    else:
        yield from _numbers(connection, _EXACT, parameters)


def _numbers(connection: Connection, statement: str, parameters: Mapping[str, object]) -> Iterator[int]:
    return (number for (number,) in connection.execute(statement, parameters))


def _parameters(tag: TagFilter) -> dict[str, object]:
    low = tag.text.encode()
    return {"name": tag.name, "low": low, "high": low + b"\xff" if tag.is_prefix else low}  # UTF-8 has no 0xff
