"""`dibs chaos --flows`: random flows end rightly while producers, workers, the owner and the server are killed."""

import pytest

from tests.crash.node_keeper import kill_options
from tests.crash.test_chaos import SLACK, chaos
from tests.support.rabbit_node import Node

pytestmark = pytest.mark.timeout(30 + SLACK + 60)

#: A short run. Its first fault kills the owner, and its second an executor.
FLOWS = ("--flows", "--seconds", "8", "--jobs", "100", "--seed", "24")
FAULTS = ("started_early", "wrong_arguments", "fanned_out_twice", "unfinished")


def assert_flows_held(report):
    flows = report["flows"]
    assert (report["lost"], [job for name in FAULTS for job in flows[name]]) == ([], [])
    assert flows["flows"] > 50
    assert min(flows[name] for name in ("fan_outs", "failed", "replayed", "dropped", "cancelled")) > 0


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


def test_the_check_fails_if_jobs_do_not_wait_for_their_inputs(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(ONE_EARLY)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))

    report = chaos(*FLOWS, "--seconds", "5", "--patience", "2", directory=tmp_path, code=4)

    assert report["flows"]["started_early"]
