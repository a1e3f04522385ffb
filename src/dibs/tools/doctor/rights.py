"""Findings about the permissions that a RabbitMQ user lacks, with the command that grants them."""

import re
from collections.abc import Iterator

from dibs.model.diagnostics import Denial, RabbitDiagnostics
from dibs.text.commands import shell
from dibs.tools.doctor.finding import Finding
from dibs.tools.doctor.snapshot import DoctorSnapshot


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    server = snapshot.diagnostics.rabbitmq
    if server is None:
        return
    denials = [each for each in server.denials if snapshot.may_declare or not _is_for_declaring(each, server)]
    if not denials:
        return
    exchange = f"{server.prefix}dibs"
    is_mute = Denial(right="write", name=exchange) in denials
    # Nothing was granted for writing, and everything for reading: the user is meant for monitoring.
    is_reader = is_mute and Denial(right="write", name=f"{exchange}.ledger") in denials
    is_reader = is_reader and all(each.right != "read" for each in denials)
    lacks = "; ".join(
        f"{right} {', '.join(names)}"
        for right in ("configure", "write", "read")
        if (names := [each.name for each in denials if each.right == right])
    )
    yield Finding(
        name="missing-rights",
        severity="problem" if is_mute and not is_reader else "warning",
        what=f"User {server.user!r} lacks permission to {lacks}.",
        why="This user cannot enqueue jobs."
        if is_mute
        else "This user can enqueue jobs, but workers and monitoring commands need more permissions.",
        mend=_line(snapshot, server),
    )


def _is_for_declaring(denial: Denial, server: RabbitDiagnostics) -> bool:
    """Tell whether an app that declares nothing can work without this permission."""
    own = tuple(f"{server.prefix}dibs.{kind}." for kind in ("roll", "reply", "lease", "gate.inbox"))
    return denial.right == "configure" and not denial.name.startswith(own)


def _line(snapshot: DoctorSnapshot, server: RabbitDiagnostics) -> str:
    """Return the command that grants a worker the permissions that it needs, and no more."""
    dibs = re.escape(f"{server.prefix}dibs")
    names = sorted(re.escape(server.prefix + queue) for queue in snapshot.named)
    queues = f"({'|'.join(names)})" if names else ".*"
    if snapshot.may_declare:
        everything = f"^({queues}(\\.dead)?|{dibs}.*)$"
        patterns = [everything] * 3
    else:
        patterns = [
            f"^{dibs}\\.(roll|reply|lease|gate\\.inbox|schedules\\.worker)\\..*$",
            f"^{dibs}(\\.(ledger|control|reply.*|roll.*|gate.*|(delay|lease|schedules\\.worker)\\..*))?$",
            f"^({queues}(\\.dead)?|{dibs}|{dibs}\\.(dead|ledger|control|reply.*|roll.*|lease\\..*|gate.*|schedules.*))$",
        ]
    return shell("rabbitmqctl", "set_permissions", "-p", server.virtual_host, server.user, *patterns)
