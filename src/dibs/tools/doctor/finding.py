"""A finding: what is wrong, why it matters, and how to fix it."""

from typing import Literal

import msgspec

from dibs.model.diagnostics import RabbitDiagnostics
from dibs.text.commands import shell

#: "problem": jobs are lost, stuck or refused, or soon will be. "warning": they may be. "note": information.
Severity = Literal["problem", "warning", "note"]
#: The most severe first.
SEVERITIES: tuple[Severity, ...] = ("problem", "warning", "note")


def count(number: int, noun: str) -> str:
    """Return a number with its noun: "1 job", "2 jobs"."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def delete_queue(server: RabbitDiagnostics, name: str, *, is_empty: bool = False) -> str:
    """Return the command that deletes a queue of a RabbitMQ server.

    Args:
        server: the server that has the queue.
        name: the queue's name.
        is_empty: delete the queue only if it is empty. Quorum queues and streams do not support this.
    """
    guard = ["--if-empty"] * is_empty
    return shell("rabbitmqctl", "delete_queue", *guard, "-p", server.virtual_host, name)


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """One problem, warning or note."""

    #: A stable identifier for programs.
    name: str
    severity: Severity
    what: str
    why: str
    #: The fix: a command if there is one, or else an instruction. Prerequisites come before the command, and
    #: remarks follow a "#".
    mend: str
