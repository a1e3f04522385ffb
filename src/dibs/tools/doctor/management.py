"""Adds the diagnostics from RabbitMQ's management API to a snapshot. Nothing else in dibs contacts that API."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import msgspec

from dibs.brokers.contract import Broker
from dibs.tools.doctor.snapshot import DoctorSnapshot

if TYPE_CHECKING:
    from dibs.brokers.rabbitmq.broker import RabbitBroker


def add_management(snapshot: DoctorSnapshot, broker: Broker, url: str | None) -> DoctorSnapshot:
    """Return the snapshot with the API's diagnostics, or with the reason why they are missing.

    `url` is the API's address, "off", or None for the standard address. Other brokers have no such API.
    """
    diagnostics, server = snapshot.diagnostics, snapshot.diagnostics.rabbitmq
    if server is None:
        return snapshot
    answer = cast("RabbitBroker", broker).ask_management(url, snapshot.named)
    if isinstance(answer, str):
        missing = f"the management API (policies, clock, consumer_timeout): {answer}"
        diagnostics = msgspec.structs.replace(diagnostics, not_asked=[missing, *diagnostics.not_asked])
    else:
        diagnostics = msgspec.structs.replace(
            diagnostics, rabbitmq=msgspec.structs.replace(server, management=answer)
        )
    return msgspec.structs.replace(snapshot, diagnostics=diagnostics)
