"""The capabilities of a RabbitMQ server, by version."""

from __future__ import annotations

import re

from dibs.brokers.contract import Capabilities
from dibs.brokers.rabbitmq.amqp.connection import Connection

#: The largest body that every server takes; RabbitMQ before 4.0 takes more.
BODY_BYTES, _OLD_BODY_BYTES = 16 * 1024 * 1024, 128 * 1024 * 1024


async def version_of(connection: Connection) -> str:
    """Return the server's version."""
    return connection.version


def of(version: str, *, has_ledger: bool) -> Capabilities:
    """Return the capabilities of this server version."""
    major = int(re.findall(r"\d+", version + ".0")[0])
    return Capabilities(
        server=f"RabbitMQ {version}",
        is_shared=True,
        has_atomic_settle=False,
        pushes_deliveries=True,
        counts_deaths=False,
        counts_held=False,
        lists_queues=False,
        has_ledger=has_ledger,
        is_ledger_exact=False,
        body_bytes=_OLD_BODY_BYTES if major < 4 else BODY_BYTES,
    )
