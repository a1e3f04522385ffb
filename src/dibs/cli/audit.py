"""`dibs audit`: list the actions of operators, newest first."""

import argparse
import datetime as dt
import sys
from typing import Any

from dibs.cli.input.arguments import add_broker, add_json, add_range, at_least_one, open_app, typed_range
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.formatting import clock, iso
from dibs.cli.output.location import print_broker
from dibs.cli.output.printing import print_json, print_table
from dibs.ledger.audit import KEEP, AuditRecord, describe_action, describe_source, describe_user
from dibs.text.commands import command

DESCRIPTION = """\
List who paused, resumed, purged, cancelled, replayed, dropped, retried or moved
jobs, and who changed a limit or a schedule, newest first. Records are kept for
30 days; on RabbitMQ, only as long as the ledger.

"count" is the number of jobs or dead letters. The target also says how many
other jobs of their flows were cancelled or revived. A user is "unverified"
unless a login of the dashboard proved the name.
"""
EPILOG = """\
examples:
  dibs audit
  dibs audit --from 02:00 --to 03:00

JSON output:
  from, to             the range, in UTC
  has_more             true if --limit left records out
  records              an array:
    at                 the time, in UTC
    action             such as "pause", "replay" or "set-limit"
    targets            up to 20 queues, tasks, limits, schedules or job ids
    details, count     filters or new values, and the number of jobs or null
    user, is_verified  the name or null, and whether a login proved it
    source, origin     cli, top, dashboard or code, and the machine or address
    namespace          of another app, if the command names no app
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_range(parser, "30d")
    parser.add_argument(
        "--limit", type=at_least_one, metavar="N", default=50, help="list at most N actions (default: 50)"
    )
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Print the range and its records."""
    asked = typed_range(options, KEEP / 1000)
    with open_app(options) as app, catching_up(app.broker.ledger):
        found = app.control.audit(
            since=asked.since, until=asked.until if options.end else None, limit=options.limit + 1
        )
    records, has_more = found[: options.limit], len(found) > options.limit
    if options.json:
        times = {"from": iso(asked.start, dt.UTC), "to": iso(asked.end, dt.UTC)}
        print_json(times | {"has_more": has_more, "records": [_as_json(record) for record in records]})
        return 0
    print(f"Actions {asked.describe()}")
    has_namespaces = any(record.namespace for record in records)
    print_table([_as_row(record, has_namespace=has_namespaces) for record in records], "no actions")
    if not records:
        print_broker(app, options)
    broker = {"app": options.app or None, "url": options.url}
    if has_more:
        start, end = asked.as_typed()
        more = command(
            "audit", **{"from": start}, to=end if options.end else None, limit=options.limit * 10, **broker
        )
        print(f"There are more. List them with: {more}", file=sys.stderr)
    elif not records and (options.start or options.end):
        print(f"List the actions of the last 30 days with: {command('audit', **broker)}", file=sys.stderr)
    elif not records:
        print("Actions that changed no job are not recorded.", file=sys.stderr)
    return 0


def _as_json(record: AuditRecord) -> dict[str, Any]:
    fields = {name: getattr(record, name) for name in record.__struct_fields__ if name != "_id"}
    return fields | {"at": iso(record.at, dt.UTC)}


def _as_row(record: AuditRecord, *, has_namespace: bool) -> dict[str, Any]:
    return {
        "time": clock(record.at).partition(".")[0],
        "user": describe_user(record),
        "from": describe_source(record),
        **({"namespace": record.namespace or None} if has_namespace else {}),
        "action": record.action,
        "count": record.count,
        "target": describe_action(record) or None,
    }
