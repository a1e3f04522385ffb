"""`dibs limits`: show limits and unique keys, and change a limit's number or rate."""

from __future__ import annotations

import argparse
import datetime as dt
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dibs.cli.arguments import add_broker, add_json, add_verb, find_workers, open_app, print_json, print_table
from dibs.cli.filters import warn_if_unknown
from dibs.cli.formatting import clock, count, iso, span
from dibs.errors import BadOption, BrokerBusy, BrokerUnavailable
from dibs.model.message import now_ms
from dibs.text.commands import command
from dibs.text.escaping import amount, trimmed, visible

if TYPE_CHECKING:
    from dibs.app import Dibs
    from dibs.brokers.gate import GateReport, KeyInfo, LimitInfo

#: The most job ids per key in the table.
_HOLDERS = 2
#: The columns that are only shown if they have a value.
_OPTIONAL = ("rate", "ordered", "paused until", "next start", "first in order")

_DESCRIPTION = """\
List the limits and the unique tasks that have jobs, and then the 20 busiest
keys of each. "allowed" is the number of jobs that may run at a time per key.
"waiting" counts due jobs, which wait for their key or for a worker.
"rate" is how often each key may start a job. "paused until" is the end of a
pause after Retry(pause_limit=True). Columns without a value are left out.

Warnings name workers and producers that are too old for limits. On RabbitMQ,
jobs are only counted while a worker runs.
"""
_EPILOG = """\
JSON output:
  limits                       an array:
    kind, name                 "limit" and its name, or "unique" and the task
    allowed, declared          the number in force, and that in the code;
                               1000000000 if the limit has only a rate
    rate, declared_rate        the rate in force, and that in the code, or null
    per, burst                 its period in seconds and its burst, or null
    is_set_by_hand             true from dibs limits set --running until reset
    is_rate_set_by_hand        the same for --rate
    is_ordered, is_debounced   true if the limit or task has that option
    paused_keys, paused_until  paused keys, and the end of their last pause
    running, waiting, delayed  numbers of jobs
    waiting_since              when the oldest waiting job became due, in UTC
    keys                       the number of keys that have jobs
    busiest                    label, running, waiting and holders of each key;
                               paused_until, next_start (by its rate) and first
                               (the job that an ordered key waits for), or null
    queues, tasks              those of the jobs
  unread                       jobs that are not counted yet (RabbitMQ)
  findings                     the warnings, as in dibs doctor
"""
_SET = """\
Change a limit's number, its rate or both, for all workers at once. Running
jobs continue. A rate counts per period of the limit, or per second if the code
has no rate. The change survives restarts and deployments, until you run
dibs limits reset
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
    setting.add_argument("--running", type=int, metavar="N", help="jobs at a time, per key")
    setting.add_argument("--rate", type=float, metavar="N", help="starts in the limit's period, per key")
    setting.set_defaults(run=change)
    resetting = add_verb(verbs, "reset", "return to the values in the code", "Use the code's number and rate again.")
    resetting.set_defaults(run=reset)
    for verb in (setting, resetting):
        verb.add_argument("limit_name", metavar="NAME", help="the limit's name")


def list_limits(options: argparse.Namespace) -> int:
    """Print the limits, their keys and the warnings."""
    import msgspec  # noqa: PLC0415

    from dibs.tools.doctor.limits import check_gate  # noqa: PLC0415

    with open_app(options) as app:
        report, location = _read(app), app.broker.location
        findings = list(check_gate(report, find_workers(app), app._gating))  # noqa: SLF001
    if options.json:
        limits = [_as_json(limit) for limit in report.limits]
        print_json(msgspec.to_builtins({"limits": limits, "unread": report.unread, "findings": findings}))
        return 0
    print(location)
    empty = "no counts yet" if report.unread else "no limits or unique keys in use"
    print_table(_without_unused([_row(limit) for limit in report.limits]), empty)
    if keys := [_key_row(limit, key) for limit in report.limits for key in limit.busiest]:
        print()
        print_table(_without_unused(keys), "")
    for finding in findings:
        print(visible(f"\n{finding.severity}: {finding.what}\n   why: {finding.why}\n   fix: {finding.mend}"))
    return 0


def change(options: argparse.Namespace) -> int:
    """Set a number or a rate. An unknown name only gets a warning, because its workers may not have started yet."""
    from dibs.client.limits import set_limit  # noqa: PLC0415
    from dibs.text.rates import format_rate  # noqa: PLC0415

    running, rate = options.running, options.rate
    if running is None and rate is None:
        raise BadOption("Nothing to set. Pass --running N, --rate N or both.")
    with open_app(options) as app:
        name, known = _find(app, options.limit_name)
        limit = known.get(name)
        if running not in {None, 1} and limit and limit.is_ordered:
            raise BadOption(f"Limit {name!r} is ordered, so it runs one job per key. Only --rate can change it.")
        set_limit(app.broker, name, running=running, rate=rate)
    warn_if_unknown("limit", name, known.keys())
    values = [] if running is None else [str(running)]
    if rate is not None:
        values.append(f"a rate of {format_rate(rate, _period(limit))}")
    print(
        f"set {name} to {' and '.join(values)}" + " (no such limit is in use yet)" * (name not in known), flush=True
    )
    undo = command("limits reset", name, app=options.app or None, url=options.url)
    print(f"dibs: This lasts until you run: {undo}", file=sys.stderr)
    return 0


def reset(options: argparse.Namespace) -> int:
    """Return a limit to the terms in the code."""
    from dibs.client.limits import reset_limit  # noqa: PLC0415

    with open_app(options) as app:
        name, known = _find(app, options.limit_name)
        was_set = reset_limit(app.broker, name)
    warn_if_unknown("limit", name, known.keys())
    print(visible(f"reset {name}" if was_set else f"{name} was not set by hand"))
    return 0


def _find(app: Dibs, typed: str) -> tuple[str, dict[str, LimitInfo | None]]:
    """Return the name that was meant, and the known limits. Those of a gate that does not answer are None."""
    listed: list[LimitInfo] = []
    with suppress(BrokerBusy, BrokerUnavailable):  # a hanging worker must not prevent the change
        listed = _read(app).limits
    by_hand = dict.fromkeys((*app.broker.gate.overrides(), *app.broker.gate.rate_overrides()))
    known: dict[str, LimitInfo | None] = by_hand | {each.name: each for each in listed if each.kind == "limit"}
    name = typed if typed in known else trimmed(typed)
    if name not in known and any(each.name == name for each in listed):
        raise BadOption(f"{name!r} is a unique task, not a limit. It always runs one job per key.")
    return name, known


def _period(limit: LimitInfo | None) -> int | None:
    """Return the ms in which a rate that is set by hand counts, or None if the limit's code is unknown."""
    from dibs.model.keys import SECOND  # noqa: PLC0415

    return None if limit is None or limit.declared is None else limit.per or SECOND


def _read(app: Dibs) -> GateReport:
    from dibs.client.limits import read_limits  # noqa: PLC0415

    return read_limits(app.broker, app._gating.limits)  # noqa: SLF001


def _as_json(limit: LimitInfo) -> dict[str, Any]:
    from msgspec.structs import asdict  # noqa: PLC0415

    fields = asdict(limit) | {
        "waiting_since": iso(limit.waiting_since, dt.UTC),
        "per": limit.per and limit.per / 1000,
        "paused_until": iso(limit.paused_until, dt.UTC),
        "busiest": [
            asdict(key) | {"paused_until": iso(key.paused_until, dt.UTC), "next_start": iso(key.next_start, dt.UTC)}
            for key in limit.busiest
        ],
    }
    del fields["late_tasks"]  # a finding names them
    return fields


def _without_unused(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    unused = {name for name in _OPTIONAL if not any(row.get(name) for row in rows)}
    return [{name: value for name, value in row.items() if name not in unused} for row in rows]


def _row(limit: LimitInfo) -> dict[str, Any]:
    from dibs.model.keys import MAX_RUNNING  # noqa: PLC0415
    from dibs.text.rates import format_rate  # noqa: PLC0415

    burst = f", burst {limit.burst:,}" if limit.burst and limit.burst > 1 else ""
    by_hand = []
    if limit.is_set_by_hand:
        by_hand.append("by hand" + _in_code(None if limit.declared == MAX_RUNNING else limit.declared))
    if limit.is_rate_set_by_hand:
        by_hand.append("rate by hand" + _in_code(limit.declared_rate))
    return {
        "name": limit.name,
        "kind": limit.kind,
        "allowed": None if limit.allowed == MAX_RUNNING else limit.allowed,
        "rate": limit.rate and format_rate(limit.rate, limit.per) + burst,
        "ordered": "yes" if limit.is_ordered else None,
        "running": limit.running,
        "waiting": limit.waiting,
        "delayed": limit.delayed,
        "keys": limit.keys,
        "oldest": span(limit.waiting_since and now_ms() - limit.waiting_since),
        "paused until": limit.paused_until
        and f"{_time(limit.paused_until)} ({count(limit.paused_keys, 'key', 'keys')})",
        "set": ", ".join(by_hand) or "in code",
    }


def _in_code(value: float | None) -> str:
    return f" (code: {amount(value)})" if value else ""


def _time(ms: int | None) -> str | None:
    return None if ms is None else clock(ms).partition(".")[0]


def _key_row(limit: LimitInfo, key: KeyInfo) -> dict[str, Any]:
    more = f" and {key.running - _HOLDERS} more" if key.running > _HOLDERS else ""
    return {
        "name": limit.name,
        "key": key.label or "-",
        "running": key.running,
        "waiting": key.waiting,
        "next start": key.next_start and f"in {span(key.next_start - now_ms())}",
        "paused until": _time(key.paused_until),
        "first in order": key.first,
        "held by": " ".join(key.holders[:_HOLDERS]) + more or "-",
    }
