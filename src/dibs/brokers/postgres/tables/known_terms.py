"""Keeps the terms of the limits until they change. Each worker stores its own copy, which no claim should read."""
# ruff: noqa: S608 -- built from constants

import msgspec

from dibs.brokers.sql.gate import limit_terms
from dibs.brokers.tables.connection import Connection

# Served by the primary keys. Each write of a row changes its xmin.
READ = f"""
SELECT stamp, CASE WHEN stamp <> ?2 THEN CAST(to_json(ARRAY(
    SELECT json_build_array(worker, name, running, terms)
    FROM ({limit_terms.READ}) AS found (worker, name, running, terms))) AS text) END
FROM encode(sha256(record_send(ROW(
    CAST(?1 AS text), {limit_terms.HAS_PAUSES}, {limit_terms.HAS_COVERS}, ARRAY(SELECT id FROM dibs_workers),
    ARRAY(SELECT xmin FROM dibs_limits WHERE namespace = ?1), ARRAY(SELECT xmin FROM dibs_holds WHERE namespace = ?1)
))), 'hex') AS stamp
"""


class KnownTerms:
    """What one connection has read last."""

    def __init__(self) -> None:
        self._stamp = ""
        self._numbers = limit_terms.Numbers()

    def read(self, connection: Connection, prefix: str) -> limit_terms.Numbers:
        """Do as `limit_terms.read`."""
        stamp, rows = connection.execute(READ, (prefix, self._stamp)).fetchone()
        if rows is not None:
            self._stamp, self._numbers = stamp, limit_terms.to_numbers(msgspec.json.decode(rows))
        return self._numbers
