"""Stores and reads the audit, in the SQL broker's database or in the index of RabbitMQ's ledger.

Begins and ends no transaction. Each write prunes, so the table is bounded without a worker.
"""

from collections.abc import Iterable
from contextlib import suppress

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.ledger.audit import KEEP, MARK, MOST_RECORDS, AuditRecord
from dibs.model.message import now_ms

# All are served by the primary key. A record may arrive twice on RabbitMQ.
_INSERT = "INSERT INTO dibs_audit (namespace, acted_at, id, record) VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING"
_PRUNE_OLD = "DELETE FROM dibs_audit WHERE namespace = ? AND acted_at < ?"
_PRUNE_SURPLUS = """
DELETE FROM dibs_audit WHERE namespace = :namespace AND (acted_at, id) <= (
    SELECT acted_at, id FROM dibs_audit WHERE namespace = :namespace
    ORDER BY acted_at DESC, id DESC LIMIT 1 OFFSET :most)
"""
_READ = """
SELECT '', record FROM dibs_audit WHERE namespace = ? AND acted_at >= ? AND acted_at < ?
ORDER BY acted_at DESC, id DESC LIMIT ?
"""
_READ_MARK = "SELECT record FROM dibs_audit WHERE namespace = ? AND acted_at = ? AND id = ?"
# Served by dibs_audit_in_order.
_READ_ALL = """
SELECT namespace, record FROM dibs_audit WHERE namespace <> ? AND acted_at >= ? AND acted_at < ?
ORDER BY acted_at DESC, id DESC LIMIT ?
"""
#: The namespace of all marks, so that they push no action out. That of an app is empty, or ends with a dot.
_MARKS = "marks"
#: Later than every record.
_END = 2**62

_DECODER = msgspec.json.Decoder(AuditRecord)


def store(connection: Connection, records: Iterable[AuditRecord], *, prefix: str = "") -> None:
    """Store records, and delete those that are too old or too many. `prefix`: the namespace with its dot, or ""."""
    rows = [
        (_MARKS if each.action == MARK else prefix, each.at, each._id, msgspec.json.encode(each).decode())  # noqa: SLF001
        for each in records
        if 0 < each.at < _END
    ]
    connection.executemany(_INSERT, rows)
    for namespace in sorted({row[0] for row in rows}):
        connection.execute(_PRUNE_OLD, (namespace, now_ms() - KEEP))
        connection.execute(_PRUNE_SURPLUS, {"namespace": namespace, "most": MOST_RECORDS})


def decode(texts: Iterable[bytes | str]) -> list[AuditRecord]:
    """Return the valid records among these JSON texts, whichever program wrote them."""
    found: list[AuditRecord] = []
    for text in texts:
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            found.append(_DECODER.decode(text))
    return found


def read(
    connection: Connection, since: int, until: int | None, *, limit: int, prefix: str | None = ""
) -> list[AuditRecord]:
    """Return records, newest first. See `Ledger.audit`. A `prefix` of None selects every namespace."""
    bounds = max(since, now_ms() - KEEP), _END if until is None else until, min(limit, _END)
    query, namespace = (_READ_ALL, _MARKS) if prefix is None else (_READ, prefix)
    rows = connection.execute(query, (namespace, *bounds))
    return [
        msgspec.structs.replace(record, namespace=namespace.removesuffix("."))
        for namespace, text in rows.fetchall()
        for record in decode([text])
    ]


def read_mark(connection: Connection, at: int, name: str) -> str | None:
    """See `Ledger.mark`."""
    rows = connection.execute(_READ_MARK, (_MARKS, at, name)).fetchall()
    return next((record.details for record in decode(text for (text,) in rows)), None)
