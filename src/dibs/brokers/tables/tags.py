"""The search index of tags, `dibs_tags`. Begins and ends no transaction.

The index only proposes candidates, and a job's headers decide.
"""

import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.model.headers import read_tags
from dibs.model.message import Message
from dibs.model.selection import TagFilter, match_all, visible_tags

#: A search by prefix reads this many of the newest rows first. A prefix that most jobs have then needs no sorting.
_NEWEST = 10_000
#: The matches that a search selects first; a page rarely needs more. Each further statement selects `_GROWTH` times
#: as many.
_TOP, _GROWTH = 256, 16

INSERT = "INSERT INTO dibs_tags (job, name, text) VALUES (?, ?, ?)"
# Served by dibs_tags_of.
_REMOVE = "DELETE FROM dibs_tags WHERE job IN (SELECT value FROM json_each(?))"
OF_JOBS = """
SELECT number FROM dibs_tags WHERE job IN (SELECT id FROM dibs_jobs WHERE seq IN (SELECT value FROM json_each(:seqs)))
AND name || '' = :name AND text BETWEEN :low AND :high AND +number < :before ORDER BY +number DESC
"""
# Served by dibs_tags_by_text.
_COUNT = """
SELECT count(*) FROM (SELECT 1 FROM dibs_tags WHERE name = :name AND text BETWEEN :low AND :high LIMIT :most) AS found
"""
_JOBS = "SELECT job FROM dibs_tags WHERE name = :name AND text BETWEEN :low AND :high LIMIT :most"
_EXACT = """
SELECT number FROM dibs_tags WHERE name = :name AND text = :low AND number < :before ORDER BY number DESC LIMIT :top
"""
# Ids grow with time, so a backward scan meets the newest rows first, and the sorter discards the others at once. The
# inner limit only keeps that order.
_PREFIX = """
SELECT number FROM (
    SELECT number FROM dibs_tags WHERE name = :name AND text BETWEEN :low AND :high AND +number < :before
    ORDER BY text DESC LIMIT 9223372036854775807
) AS found ORDER BY number DESC LIMIT :top
"""
# Served by the primary key.
_LAST = "SELECT coalesce(max(number), 0) FROM dibs_tags WHERE number < :before"
_NEWEST_PREFIX = """
SELECT number FROM dibs_tags
WHERE number >= :first AND number < :before AND name || '' = :name AND text BETWEEN :low AND :high
ORDER BY number DESC LIMIT :top
"""
_HEADERS = msgspec.json.Decoder(dict[str, Any])


def read_headers(stored: str | None) -> dict[str, Any]:
    """Decode the column `headers`. Invalid JSON counts as no headers."""
    try:
        return _HEADERS.decode(stored) if stored else {}
    except msgspec.DecodeError, RecursionError:
        return {}


def match(filters: Collection[TagFilter], stored: str | None) -> bool:
    """Tell whether the tags in the column `headers` meet every condition."""
    return not filters or match_all(filters, read_tags(read_headers(stored)))


def store_visible(connection: Connection, messages: Iterable[Message]) -> None:
    """Index the tags of these jobs that a search may find."""
    store(connection, {each.id: own for each in messages if each.headers and (own := visible_tags(each))})


def store(connection: Connection, tags: Mapping[str, Mapping[str, str]]) -> None:
    """Replace the indexed tags of jobs, which are given by id."""
    if tags:
        remove(connection, tags)
        rows = [(job, name, text.encode()) for job, own in tags.items() for name, text in own.items()]
        connection.executemany(INSERT, rows)


def remove(connection: Connection, ids: Collection[str]) -> None:
    """Delete the indexed tags of these jobs."""
    connection.execute(_REMOVE, (json.dumps(list(ids)),))


def count(connection: Connection, tag: TagFilter, most: int) -> int:
    """Count the rows that match, up to `most`."""
    return int(connection.execute(_COUNT, _parameters(tag) | {"most": most}).fetchone()[0])


def jobs(connection: Connection, tag: TagFilter, most: int) -> list[str]:
    """Return the ids in the rows that match, up to `most`."""
    return sorted({job for (job,) in connection.execute(_JOBS, _parameters(tag) | {"most": most}).fetchall()})


def search(connection: Connection, tag: TagFilter, before: int, seqs: Sequence[int] | None) -> Iterator[int]:
    """Yield the numbers of the rows that match, downwards from `before`. With `seqs`, only those of these jobs."""
    parameters = _parameters(tag) | {"before": before}
    if seqs is not None:
        yield from (number for (number,) in connection.execute(OF_JOBS, parameters | {"seqs": json.dumps(seqs)}))
    elif tag.is_prefix:
        first = connection.execute(_LAST, parameters).fetchone()[0] - _NEWEST
        yield from _numbers(connection, _NEWEST_PREFIX, parameters | {"first": first})
        yield from _numbers(connection, _PREFIX, parameters | {"before": first})
    else:
        yield from _numbers(connection, _EXACT, parameters)


def _numbers(connection: Connection, statement: str, parameters: dict[str, object]) -> Iterator[int]:
    """Yield the numbers that a statement finds downwards from `before`, in growing batches."""
    top = _TOP
    while True:
        found = [number for (number,) in connection.execute(statement, parameters | {"top": top})]
        yield from found
        if len(found) < top:
            return
        parameters, top = parameters | {"before": found[-1]}, top * _GROWTH


def _parameters(tag: TagFilter) -> dict[str, object]:
    low = tag.text.encode()
    return {"name": tag.name, "low": low, "high": low + b"\xff" if tag.is_prefix else low}  # UTF-8 has no 0xff
