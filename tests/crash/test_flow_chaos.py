"""`dibs chaos --flows --limits`: flows end rightly while producers, workers, the owner and the server are killed."""

import signal

import msgspec
import pytest

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.flows import FlowCheck
from dibs.tools.chaos.plan import orders_by_id
from dibs.tools.harness.event_log import Evidence
from tests.crash.node_keeper import kill_options
from tests.support.chaos_runs import FLOWS, PLAN, SLACK, assert_flows_held, chaos, start
from tests.support.rabbit_node import Node
from tests.support.waiting import until

pytestmark = [pytest.mark.timeout(30 + SLACK + 60), pytest.mark.chaos]


def test_flows_end_rightly_under_kills_on_sqlite(tmp_path):
    report = chaos(*FLOWS, directory=tmp_path)

    assert_flows_held(report)
    assert "supervisor" in report["faults"]


def test_flows_end_rightly_under_kills_on_postgresql(postgres_world, tmp_path):
    with kill_options(postgres_world.url, lambda: postgres_world.node, tmp_path) as options:
        report = chaos(*options, *FLOWS, directory=tmp_path)

    assert_flows_held(report)
    assert report["faults"].keys() >= {"broker", "supervisor"}


@pytest.mark.rabbitmq
@pytest.mark.releases
def test_flows_end_rightly_if_the_owner_and_the_server_are_killed(tmp_path):
    with Node(tmp_path / "node") as node:
        node.start()
        with kill_options(node.url, lambda: node, tmp_path) as options:
            report = chaos(*options, *FLOWS, directory=tmp_path)

    assert_flows_held(report)
    assert report["faults"].keys() >= {"owner", "broker"}


#: Switches a rule off in every process: a job is released while one of its inputs has not ended.
ONE_EARLY = """
from dibs.brokers.flows import rules

decide = rules.decide
rules.decide = lambda step: "ready" if decide(step) == "pending" and step.inputs > step.awaited == 1 else decide(step)
"""


class EveryJob(dict):
    def __contains__(self, job):
        return True


def wait_for_an_early_start(directory):
    until(lambda: any(directory.glob("dibs-chaos-*/producer-*.log")), within=SLACK)
    evidence, events = Evidence(next(directory.glob("dibs-chaos-*/evidence"))), []
    until(lambda: events.extend(evidence.news()) or any(event.kind == "ask" for event in events))
    run = next(event.job for event in events if event.kind == "ask").partition(".")[0]
    account, orders = Account(run), orders_by_id(PLAN, run)
    account.acted["letter"] = EveryJob()  # the operator records a dead letter late
    account.add(events)

    def find_early():
        account.add(evidence.news())
        return set(FlowCheck(account, orders).report(is_whole=False).started_early)

    until(lambda: find_early() & find_early())  # a single read can miss the end of an input


def test_the_check_fails_if_jobs_do_not_wait_for_their_inputs(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(ONE_EARLY)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))

    with start(*FLOWS, directory=tmp_path) as process:
        try:
            wait_for_an_early_start(tmp_path)
        finally:
            process.send_signal(signal.SIGINT)  # such flows never end
            out, said = process.communicate(timeout=SLACK)

    assert process.returncode == 4, said
    assert msgspec.json.decode(out)["flows"]["started_early"]
