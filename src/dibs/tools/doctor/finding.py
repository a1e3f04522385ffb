"""One thing that is wrong: what, why it matters, and what mends it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec

from dibs.model.facts import ServerFacts
from dibs.text.commands import shell

#: "problem": jobs are lost, stuck or refused, or soon will be. "warning": they may be. "note": to be known.
Severity = Literal["problem", "warning", "note"]
#: The worst first.
SEVERITIES: tuple[Severity, ...] = ("problem", "warning", "note")
#: The most names that a finding lists.
_NAMED = 10


def count(number: int, noun: str) -> str:
    """Return a number with its noun: "1 job", "2 jobs"."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def list_names(names: Sequence[str]) -> str:
    """Return the first names, and the number of the others."""
    return ", ".join(names[:_NAMED]) + (f" and {len(names) - _NAMED:,} more" if len(names) > _NAMED else "")


def delete_queue(server: ServerFacts, name: str, *, is_empty: bool = False) -> str:
    """Return the command that deletes a queue of a RabbitMQ server.

    Args:
        server: which one.
        name: of the queue.
        is_empty: have the server see to it that the queue is; quorum queues and streams can't.
    """
    guard = ["--if-empty"] * is_empty
    return shell("rabbitmqctl", "delete_queue", *guard, "-p", server.virtual_host, name)


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """What is wrong with one thing."""

    #: A name for programs, which stays the same.
    name: str
    severity: Severity
    what: str
    why: str
    #: A command where there is one; else what to do. What has to be done or known before stands in front of it, and
    #: what else is good to know behind a "#".
    mend: str
