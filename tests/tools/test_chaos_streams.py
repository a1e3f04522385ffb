"""What `dibs chaos` accepts as the stream of a done job."""

import pytest

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.plan import ITEM, Plan, PlannedJob
from dibs.tools.chaos.streams import StreamReport, is_exact
from dibs.tools.chaos.verdict import Findings, judge


@pytest.mark.parametrize(
    ("kind", "right", "wrong"),
    [
        ("saving", ["1", "2"], [["1"], ["1", "1", "2"], ["2", "1"]]),
        ("flaky", [], [["void"]]),
        (
            "async",
            ["b 0", "b 1", "b end"],
            [[], ["a 0", "b 1", "b end"], ["b 1", "b end"], ["b 0"], ["a 0", "a end"]],
        ),
    ],
)
def test_only_the_items_of_a_complete_run_are_exact(kind, right, wrong):
    order = PlannedJob(kind, 2 * ITEM, "", None)

    assert [seen for seen in (right, *wrong) if is_exact(seen, order, ["b"])] == [right]


def test_a_wrong_stream_breaks_a_guarantee():
    streams = StreamReport(jobs=2, wrong={"j": "mixed"})
    findings = Findings(plan=Plan(seed=1, jobs=1, seconds=5), orders={}, server="", dead={}, left=0, streams=streams)

    report = judge(Account("r"), findings)

    assert (report.broken, report.affected) == (["wrong streams"], ["j"])
