"""Checks that the jobs of a key which covers children run one after the other, each with its children. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import msgspec

from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.flows import FlowCheck
from dibs.tools.chaos.limits import Overlap
from dibs.tools.chaos.server import Outage
from dibs.tools.chaos.spans import Span, at_each_start, span_of


class CoveringReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the check. The last three fields are as in `LimitReport`."""

    #: The jobs with such a key that have started, and their keys.
    jobs: int
    keys: int
    overlaps: list[Overlap]
    allowed_overlaps: int
    blocked_keys: list[str]


def check_covering(
    flows: FlowCheck, strikes: Sequence[Strike], outages: Sequence[Outage], *, blocked: Sequence[str]
) -> CoveringReport:
    """Return the result. An outage excuses only a job that ran in it: a pending job needs no connection."""
    by_key: defaultdict[str, list[Span]] = defaultdict(list)
    for key, run in flows.keyed_runs:
        span = span_of(run, strikes, outages)
        by_key[key.name].append(span._replace(end=max(span.end, flows.pending_until.get(run.id, span.end))))
    overlaps, allowed = [], 0
    for name, all_spans in by_key.items():
        for spans in at_each_start(all_spans):
            if len({span.job for span in spans if not span.is_disconnected}) > 1:
                overlaps.append(Overlap(name, [span.job for span in spans]))
            elif len({span.job for span in spans}) > 1:
                allowed += 1
    return CoveringReport(
        jobs=len({run.job for _, run in flows.keyed_runs}),
        keys=len(by_key),
        overlaps=overlaps,
        allowed_overlaps=allowed,
        blocked_keys=list(blocked),
    )
