"""Blanks around a queue name or job id: they are removed, unless a queue or job with exactly that name exists.

The broker is asked only about names that have such blanks.
"""

import argparse
import sys

from dibs.errors import LedgerUnavailable
from dibs.text.escaping import trimmed
lazy from dibs.brokers.contract import Broker

#: The options that hold such names, by their `dest`.
QUEUE_OPTIONS = ("queue", "queues", "names")
ID_OPTIONS = ("id", "ids", "after")


def has_padding(options: argparse.Namespace) -> bool:
    """Tell whether a queue name or job id in `options` has blanks around it."""
    values = [getattr(options, option, None) or [] for option in (*QUEUE_OPTIONS, *ID_OPTIONS)]
    return any(name != trimmed(name) for value in values for name in ([value] if isinstance(value, str) else value))


def remove_padding(options: argparse.Namespace, broker: Broker, *, creates: bool = False) -> None:
    """Replace the queue names and job ids in `options`. `creates`: the id is for a new job."""

    def resolve(option: str, name: str) -> str:
        if name == trimmed(name) or not trimmed(name):
            return name
        if option in QUEUE_OPTIONS:
            return name if any(info.name == name for info in broker.queues([name])) else trimmed(name)
        return _resolve_id(name, broker, creates=creates)

    for option in (*QUEUE_OPTIONS, *ID_OPTIONS):
        value = getattr(options, option, None)
        if isinstance(value, str):
            setattr(options, option, resolve(option, value))
        elif value:
            setattr(options, option, [resolve(option, name) for name in value])


def _resolve_id(job_id: str, broker: Broker, *, creates: bool) -> str:
    if _is_recorded(job_id, broker):
        return job_id
    if creates or _is_recorded(trimmed(job_id), broker):
        return trimmed(job_id)
    # RabbitMQ may hold a message with this very id that the ledger has no record of.
    print(f"dibs: {job_id!r} has blanks around it and is used as typed.", file=sys.stderr)
    return job_id


def _is_recorded(job_id: str, broker: Broker) -> bool:
    try:
        return broker.ledger.job(job_id) is not None
    except LedgerUnavailable:
        return False
