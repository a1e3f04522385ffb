"""Adds the facts from RabbitMQ's management API to a snapshot. Nothing else in dibs contacts that API."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import msgspec

from dibs.brokers.contract import Broker
from dibs.tools.doctor.snapshot import DoctorSnapshot

if TYPE_CHECKING:
    from dibs.brokers.rabbitmq.broker import RabbitBroker


def add_management(scene: DoctorSnapshot, broker: Broker, url: str | None) -> DoctorSnapshot:
    """Return the snapshot with the API's facts, or with the reason why they are missing.

    `url` is the API's address, "off", or None for the standard address. Other brokers have no such API.
    """
    facts, server = scene.facts, scene.facts.rabbitmq
    if server is None:
        return scene
    answer = cast("RabbitBroker", broker).ask_management(url, scene.named)
    if isinstance(answer, str):
        missing = f"the management API (policies, clock, consumer_timeout): {answer}"
        facts = msgspec.structs.replace(facts, not_asked=[missing, *facts.not_asked])
    else:
        facts = msgspec.structs.replace(facts, rabbitmq=msgspec.structs.replace(server, management=answer))
    return msgspec.structs.replace(scene, facts=facts)
