"""`dibs limits`: show limits and unique keys, and change a limit's number."""

from __future__ import annotations

import argparse
import datetime as dt
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dibs.cli.arguments import add_broker, add_json, add_verb, find_workers, open_app, print_json, print_table
from dibs.cli.filters import warn_if_unknown
from dibs.cli.formatting import iso, span
from dibs.errors import BadOption, BrokerBusy, BrokerUnavailable
from dibs.model.message import now_ms
from dibs.text.commands import command
from dibs.text.escaping import trimmed, visible

if TYPE_CHECKING:
    from dibs.app import Dibs
    from dibs.brokers.gate import GateReport, KeyInfo, LimitInfo

#: The most job ids per key in the table.
_HOLDERS = 2

_DESCRIPTION = """\
List the limits and the unique tasks that have jobs, and then the 20 busiest
keys of each. "allowed" is the number of jobs that may run at a time per key.
"waiting" counts due jobs, which wait for their key or for a worker.

Warnings name workers and producers that are too old for limits. On RabbitMQ,
jobs are only counted while a worker runs.
"""
_EPILOG = """\
JSON output:
  limits                       an array:
    kind, name                 "limit" and its name, or "unique" and the task
    allowed, declared          the number in force, and that in the code
    is_set_by_hand             true from dibs limits set until reset
    running, waiting, delayed  numbers of jobs
    waiting_since              when the oldest waiting job became due, in UTC
    keys                       the number of keys that have jobs
    busiest                    label, running, waiting and holders of each key
    queues, tasks              those of the jobs
  unread                       jobs that are not counted yet (RabbitMQ)
  findings                     the warnings, as in dibs doctor
"""
_SET = """\
Change a limit's number for all workers at once. Running jobs continue. The
number survives restarts and deployments, until you run dibs limits reset
"""


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the command and its verbs to the command line."""
    parser = commands.add_parser(
        "limits", help="show or change limits and unique keys", description=_DESCRIPTION, epilog=_EPILOG
    )
    add_broker(parser)
    add_json(parser)
    parser.set_defaults(run=list_limits)
    verbs = parser.add_subparsers(title="commands", metavar="[COMMAND]")
    setting = add_verb(verbs, "set", "change a limit for all workers", _SET)
    setting.add_argument("--running", type=int, required=True, metavar="N", help="jobs at a time, per key")
    reset = add_verb(verbs, "reset", "return to the number in the code", "Use the limit's number in the code again.")
    for verb in (setting, reset):
        verb.add_argument("limit_name", metavar="NAME", help="the limit's name")
        verb.set_defaults(run=change, running=None)


def list_limits(options: argparse.Namespace) -> int:
    """Print the limits, their keys and the warnings."""
    import msgspec  # noqa: PLC0415

    from dibs.tools.doctor.limits import check_gate  # noqa: PLC0415

    with open_app(options) as app:
        report, location = _read(app), app.broker.location
        findings = list(check_gate(report, find_workers(app), is_used=bool(app._gating.unique_tasks)))  # noqa: SLF001
    if options.json:
        limits = [_as_json(limit) for limit in report.limits]
        print_json(msgspec.to_builtins({"limits": limits, "unread": report.unread, "findings": findings}))
        return 0
    print(location)
    empty = "no counts yet" if report.unread else "no limits or unique keys in use"
    print_table([_row(limit) for limit in report.limits], empty)
    if keys := [_key_row(limit, key) for limit in report.limits for key in limit.busiest]:
        print()
        print_table(keys, "")
    for finding in findings:
        print(visible(f"\n{finding.severity}: {finding.what}\n   why: {finding.why}\n   fix: {finding.mend}"))
    return 0


def change(options: argparse.Namespace) -> int:
    """Set or reset a number. An unknown name only gets a warning, because its workers may not have started yet."""
    from dibs.client.limits import set_limit  # noqa: PLC0415

    with open_app(options) as app:
        listed: list[LimitInfo] = []
        with suppress(BrokerBusy, BrokerUnavailable):  # a hanging worker must not prevent the change
            listed = _read(app).limits
        by_hand = app.broker.gate.overrides()
        known = {each.name for each in listed if each.kind == "limit"}.union(by_hand)
        name = options.limit_name if options.limit_name in known else trimmed(options.limit_name)
        if name not in known and any(each.name == name for each in listed):
            raise BadOption(f"{name!r} is a unique task, not a limit. It always runs one job per key.")
        if options.running is not None or name in by_hand:
            set_limit(app.broker, name, options.running)
    warn_if_unknown("limit", name, known)
    if options.running is None:
        print(visible(f"reset {name}" if name in by_hand else f"{name} was not set by hand"))
    else:
        print(f"set {name} to {options.running}" + " (no such limit is in use yet)" * (name not in known), flush=True)
        undo = command("limits reset", name, app=options.app or None, url=options.url)
        print(f"dibs: This lasts until you run: {undo}", file=sys.stderr)
    return 0


def _read(app: Dibs) -> GateReport:
    from dibs.client.limits import read_limits  # noqa: PLC0415

    return read_limits(app.broker, app._gating.limits)  # noqa: SLF001


def _as_json(limit: LimitInfo) -> dict[str, Any]:
    from msgspec.structs import asdict  # noqa: PLC0415

    fields = asdict(limit) | {"waiting_since": iso(limit.waiting_since, dt.UTC)}
    del fields["late_tasks"]  # a finding names them
    return fields


def _row(limit: LimitInfo) -> dict[str, Any]:
    by_hand = "by hand" + (f" (code: {limit.declared})" if limit.declared else "")
    return {
        "name": limit.name,
        "kind": limit.kind,
        "allowed": limit.allowed,
        "running": limit.running,
        "waiting": limit.waiting,
        "delayed": limit.delayed,
        "keys": limit.keys,
        "oldest": span(limit.waiting_since and now_ms() - limit.waiting_since),
        "set": by_hand if limit.is_set_by_hand else "in code",
    }


def _key_row(limit: LimitInfo, key: KeyInfo) -> dict[str, Any]:
    more = f" and {key.running - _HOLDERS} more" if key.running > _HOLDERS else ""
    return {
        "name": limit.name,
        "key": key.label or "-",
        "running": key.running,
        "waiting": key.waiting,
        "held by": " ".join(key.holders[:_HOLDERS]) + more or "-",
    }
