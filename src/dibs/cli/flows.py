"""`dibs flows`: list flows, or show one as a tree."""

import argparse
import datetime as dt
import functools
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import Any

import msgspec

from dibs.cli.input.arguments import add_broker, add_json, at_least_one, open_app
from dibs.cli.output import job_format
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.formatting import age, clock_seconds, iso, span
from dibs.cli.output.location import print_broker
from dibs.cli.output.printing import print_json, print_table
from dibs.errors import LedgerUnavailable, UsageError
from dibs.ledger.flow_info import FLOW_STATUSES, MOST_FLOWS, FlowBox, FlowInfo
from dibs.model.tracebacks import gist
from dibs.operations.flows.report import describe_counts, describe_depth, name_box
from dibs.text.commands import command
from dibs.text.logformat import one_line
from dibs.tools.harness.screen import Screen

_LIMIT = 50
_ASCII = str.maketrans("├└│─", "+`|-")
DESCRIPTION = """\
List flows: the stalled ones, the other unfinished ones, and those that have
finished. A flow is stalled if one of its jobs cannot start until a dead letter
is replayed. A finished flow is shown while its last job is kept or one of its
jobs is a dead letter; on RabbitMQ, for ten minutes. In the list, "enqueued"
jobs are delayed, ready or running.

With the id of a flow or of one of its jobs, show that flow as a tree, from its
first jobs to its last. Jobs of one task at the same depth are one line, and a
long chain is folded. "ran" is the time in which at least one job of the line
ran. "waited" is the time in which none ran, although one had its inputs.
"""
EPILOG = """\
examples:
  dibs flows
  dibs flows --state stalled

JSON output (an array, or one object for an ID):
  id, task          of the flow's last job
  status            stalled, unfinished or finished
  counts            the number of jobs by state
  changed           when a job was last added, ended or replayed, in UTC
and for an ID:
  causes            up to five dead letters, as in dibs jobs
  note              why boxes or times are missing, or null
  boxes             the lines of the tree, by depth:
    tasks           one name, or several in a folded chain
    depth           from 1; last_depth differs from it in a folded chain
    after           the positions of the boxes that it follows, from 0
    parents         those of them that have fanned it out
    counts, ids     its jobs by state
    waited, ran     in seconds
    untimed         the jobs that the times leave out: their records are gone
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("id", metavar="ID", nargs="?", help="the id of a flow, or of one of its jobs")
    parser.add_argument("--state", "--status", choices=FLOW_STATUSES, help="list only flows in this state")
    parser.add_argument(
        "--limit", type=at_least_one, metavar="N", help=f"list at most N, up to {MOST_FLOWS} (default: {_LIMIT})"
    )
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Print the list or one flow."""
    if options.id is None:
        _list(options)
    elif options.state or options.limit:
        raise UsageError("--state and --limit select from the list of flows. Leave them out, or the ID.")
    else:
        _show(options)
    return 0


def _list(options: argparse.Namespace) -> None:
    limit = options.limit or _LIMIT
    with open_app(options) as app:
        flows = app.control.flows(status=options.state, limit=limit)
        if options.json:
            print_json(list(map(_as_json, flows)))
        else:
            print_table(list(map(_as_row, flows)), "no flows")
        if not flows:
            print_broker(app, options)
    if len(flows) == limit:
        sys.stdout.flush()
        print(f"dibs: The list stops at {limit:,}. See --limit and --state for more.", file=sys.stderr)


def _as_json(flow: FlowInfo) -> dict[str, Any]:
    changed = iso(flow.changed, dt.UTC)
    return {"id": flow.id, "task": flow.task, "status": flow.status, "counts": flow.counts, "changed": changed}


def _as_row(flow: FlowInfo) -> dict[str, Any]:
    rest = {state: count for state, count in flow.counts.items() if state != "done"}
    return {
        "id": flow.id,
        "task": flow.task or None,
        "state": flow.status,
        "changed": age(flow.changed, time.time()),
        "done": f"{flow.counts.get('done', 0):,} of {sum(flow.counts.values()):,}",
        "others": describe_counts(rest) or None,
    }


def _show(options: argparse.Namespace) -> None:
    with open_app(options) as app, ExitStack() as stack:
        with suppress(LedgerUnavailable):  # the flow's note says so
            stack.enter_context(catching_up(app.broker.ledger))
        flow = app.control.flow(options.id)
    if options.json:
        causes = list(map(job_format.as_json, flow.causes))
        print_json(_as_json(flow) | {"causes": causes, "note": flow.note, "boxes": msgspec.to_builtins(flow.boxes)})
        return
    for line in _as_page(flow, functools.partial(command, app=options.app, url=options.url)):
        print(one_line(line))


def _as_page(flow: FlowInfo, suggest: Callable[..., str]) -> Iterator[str]:
    yield f"flow:     {flow.id}"
    yield f"task:     {flow.task or '-'}"
    yield f"state:    {flow.status}"
    yield f"jobs:     {describe_counts(flow.counts)}"
    yield f"changed:  {clock_seconds(flow.changed)} ({age(flow.changed, time.time())})"
    if flow.boxes:
        yield ""
        yield from _as_tree(flow.boxes)
    untimed = sum(box.untimed for box in flow.boxes)
    if flow.note or untimed:
        yield ""
        yield flow.note or f"The times leave out {untimed:,} of the jobs, which the ledger does not have."
    if flow.causes:
        yield ""
        yield f"dead letters ({len(flow.causes)} of {max(flow.counts.get('dead', 0), len(flow.causes)):,}):"
    for cause in flow.causes:
        yield f"  {cause.id}  {cause.task}  {': '.join(filter(None, (cause.reason, gist(cause.error or ''))))}"
        yield f"    To replay it: {suggest('dead replay', cause.id, q=cause.queue)}"


def _as_tree(boxes: Sequence[FlowBox]) -> Iterator[str]:
    """Each box stands under the last of the boxes that it follows, and names the others."""
    has_drawing = Screen(sys.stdout).has_drawing
    rows = [("task", "waited", "ran", "jobs")]
    for branch, box in _walk(boxes, [], ""):
        others = ", ".join(f"{name_box(boxes[each])} at {describe_depth(boxes[each])}" for each in box.after[:-1])
        notes = (
            describe_counts(box.counts),
            describe_depth(box) if box.depth != box.last_depth else "",
            "from a fan-out" if box.parents else "",
            others and f"also after {others}",
        )
        waited, ran = (span(round(each * 1000) if box.waited or box.ran else None) for each in (box.waited, box.ran))
        name = (branch if has_drawing else branch.translate(_ASCII)) + name_box(box)
        rows.append((name, waited, ran, "; ".join(filter(None, notes))))
    width = max(len(row[0]) for row in rows)
    return (f"{name:{width}}  {waited:>8}  {ran:>8}  {jobs}" for name, waited, ran, jobs in rows)


def _walk(boxes: Sequence[FlowBox], above: list[int], indent: str) -> Iterator[tuple[str, FlowBox]]:
    """Yield the boxes below one box, or all for none. Folding bounds the depth of the recursion."""
    places = [place for place, box in enumerate(boxes) if box.after[-1:] == above]
    for place in places:
        branch, below = ("", "") if not above else ("└─ ", "   ") if place == places[-1] else ("├─ ", "│  ")
        yield indent + branch, boxes[place]
        yield from _walk(boxes, [place], indent + below)
