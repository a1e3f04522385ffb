"""The capabilities of a RabbitMQ server, by version."""

from __future__ import annotations

import re

from dibs.brokers.contract import Capabilities
from dibs.brokers.rabbitmq.amqp.connection import Connection
from dibs.brokers.rabbitmq.queues.topology import DELAY_STEP

#: The largest body that every server takes; RabbitMQ before 4.0 takes more.
BODY_BYTES, _OLD_BODY_BYTES = 16 * 1024 * 1024, 128 * 1024 * 1024


async def version_of(connection: Connection) -> str:
    """Return the server's version."""
    return connection.version


def of(version: str, *, has_ledger: bool) -> Capabilities:
    """Return the capabilities of this server version."""
    major, minor = (int(part) for part in re.findall(r"\d+", version + ".0.0")[:2])
    return Capabilities(
        server=f"RabbitMQ {version}",
        is_durable=True,
        is_shared=True,
        priorities=1 if major < 4 else 2 if (major, minor) < (4, 3) else 10,
        delay_step=DELAY_STEP,
        has_atomic_settle=False,
        pushes_deliveries=True,
        refuses_duplicates=False,
        counts_deaths=False,
        counts_held=False,
        lists_queues=False,
        has_ledger=has_ledger,
        is_ledger_exact=False,
        body_bytes=_OLD_BODY_BYTES if major < 4 else BODY_BYTES,
    )
