"""Reads the jobs of a claim as groups. The driver's cost is per column, so the shared columns travel as one."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Sequence
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

import msgspec

from dibs.brokers.sql import claims
from dibs.brokers.sql.claims import Claim, ClaimedGroup
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import BODY, select_list
from dibs.model.message import DEFAULT_KEEP, DEFAULT_PRIORITY

#: The values of `claims.SHARED` that most jobs have, and the condition for them.
_USUAL = DEFAULT_PRIORITY, 1, 0, 0, None, round(DEFAULT_KEEP * 1000), 0, "application/json", None, None, 0
_IS_USUAL = " AND ".join(
    f"{name} ISNULL" if value is None else f"{name} = {value!r}"
    for name, value in zip(claims.SHARED, _USUAL, strict=True)
)
#: The result columns for `read_claim`. The first has the shared values as JSON, or is NULL for the usual ones.
CLAIMED = f"iif({_IS_USUAL}, NULL, json_array({', '.join(claims.SHARED)})), {select_list(claims.OWN, body=BODY)}"
_shared = itemgetter(0)
#: The columns that can be large. The shared ones include the error.
_sized = itemgetter(0, 1 + claims.OWN.index("body"), 1 + claims.OWN.index("headers"))
_ESCAPE = re.compile(r"\\.")


def read_claim(connection: Connection, statement: str, values: Sequence[object], most_bytes: int) -> Claim:
    """Run a statement that selects `CLAIMED`. See `claims.MOST_BYTES` for `most_bytes`.

    It uses the driver's fast decoding, and the connection's lenient one only if it meets invalid UTF-8.
    """
    driver: Any = connection
    lenient, driver.text_factory = driver.text_factory, str
    try:
        return _to_claim(connection.execute(statement, values), most_bytes)
    except sqlite3.OperationalError as error:
        if hasattr(error, "sqlite_errorcode"):  # from SQLite, not from the decoding
            raise
    finally:
        driver.text_factory = lenient
    return _to_claim(connection.execute(statement, values), most_bytes)


def _to_claim(cursor: Any, most_bytes: int) -> Claim:
    found: dict[str | None, list[Any]] = {}
    size = 0
    try:
        while size <= most_bytes:
            rows = cursor.fetchmany(claims.FREE_JOBS)
            for shared, alike in groupby(rows, _shared):
                found.setdefault(shared, []).extend(alike)
            if len(rows) < claims.FREE_JOBS:
                break
            size += sum(map(len, filter(None, chain.from_iterable(map(_sized, rows)))))
    finally:
        cursor.close()
    groups = []
    for shared, rows in found.items():
        _, *own = zip(*rows, strict=True)
        common: Any = _USUAL if shared is None else _decode(shared)
        groups.append(ClaimedGroup(*common, *own))
    return Claim(groups, size > most_bytes)


def _decode(shared: str) -> Any:
    if "\\x" in shared:  # the lenient decoding writes an invalid byte as an escape that JSON does not have
        shared = _ESCAPE.sub(lambda found: "\\\\x" if found[0] == "\\x" else found[0], shared)
    return msgspec.json.decode(shared)
