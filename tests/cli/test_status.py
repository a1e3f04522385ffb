"""`dibs status` and the snapshot of `dibs top`: what scripts and probes get."""

from contextlib import closing

import msgspec
import pytest

from dibs.brokers import connect
from tests.cli.conftest import Shell
from tests.conformance.asking import snapshot
from tests.support.waiting import until
from tests.support.workers import Worker


def worker(shell: Shell, *arguments: str) -> Worker:
    return Worker(
        "tasks:app", "-p", "1", *arguments, directory=shell.directory / "logs", env=shell.env, cwd=shell.directory
    )


def test_a_probe_is_content_when_each_queue_of_the_app_has_a_worker(shell: Shell) -> None:
    shell.make_empty()
    assert shell.dibs("status", "--check", "--app", "tasks:app").code == 9
    with worker(shell).wait_ready():
        ran = shell.dibs("status", "--check", "--app", "tasks:app")
        assert (ran.code, ran.err) == (0, "")
        assert (
            ran.out == f"ok  {shell.directory}/queue.db  1 worker; 3 queues, 0 ready, 0 running, 0 delayed, 0 dead\n"
        )

    until(lambda: shell.dibs("status", "--check", "--app", "tasks:app").code == 9)


def test_a_probe_names_the_queues_that_nobody_consumes(shell: Shell) -> None:
    shell.make_dead("boom")
    with worker(shell, "-q", "default").wait_ready():
        ran = shell.dibs("status", "--check", "--json", "--app", "tasks:app")
        assert ran.code == 9
        assert ran.json() == {
            "broker": f"{shell.directory}/queue.db",
            "ok": False,
            "workers": 1,
            "queues": 3,
            "ready": 0,
            "running": 0,
            "delayed": 0,
            "dead": 1,
            "paused": [],
            "paused_tasks": [],
            "without_consumers": ["fragile", "plain"],
        }
        assert shell.dibs("status", "--check", "default", "--app", "tasks:app").code == 0
        assert shell.dibs("status", "--check", "default", "nosuch").code == 9
        assert shell.ok("status", "--app", "tasks:app").out.endswith("without consumers: fragile, plain\n")


def test_without_an_app_all_queues_of_the_file_are_meant_and_a_worker_there_must_be(shell: Shell) -> None:
    shell.make_empty()
    assert shell.dibs("status", "--check").code == 9

    shell.ok("send", "q", "x")
    shell.ok("pause", "q")

    ran = shell.dibs("status", "--check")
    assert ran.code == 9
    assert ran.out.endswith("1 queue, 1 ready, 0 running, 0 delayed, 0 dead; paused: q; without consumers: q\n")


def test_an_empty_queue_needs_a_worker_only_if_it_is_named(shell):
    shell.make_dead("boom")
    with closing(shell.open()) as app:
        with closing(app.broker.consume(["letters"], limit=1)):
            assert shell.ok("status", "--check", "--json").json()["without_consumers"] == []
            assert shell.dibs("status", "--check", "fragile").code == 9
            later = shell.ok("send", "fragile", "x", "--delay", "600").out.strip()
            assert shell.dibs("status", "--check").code == 9
            app.broker.cancel([later])

        assert shell.dibs("status", "--check").code == 9


def test_a_worker_of_another_namespace_in_the_file_serves_no_queue_of_ours(shell: Shell) -> None:
    shell.ok("send", "default", "x")
    with closing(connect(f"sqlite:///{shell.directory}/queue.db", namespace="reports")) as stranger:
        consumer = stranger.consume(["default"], limit=1)
        consumer.show(msgspec.structs.replace(snapshot("host:1"), queues=["default"]))

        ran = shell.dibs("status", "--check", "default")

    assert (ran.code, ran.out.endswith("without consumers: default\n")) == (9, True)


def test_a_broker_that_is_not_there_is_one_line_and_another_code(shell: Shell, closed_port: int) -> None:
    shell.refused("status", "--check", DIBS_URL=f"amqp://127.0.0.1:{closed_port}", DIBS_APP="tasks:app", code=1)
    shell.refused("status", DIBS_URL="sqlite:////nosuch/directory/queue.db", code=1)


@pytest.mark.parametrize("term", ["dumb", "xterm"])
def test_in_a_pipe_top_prints_one_snapshot(shell: Shell, term: str) -> None:
    shell.make_dead("boom")
    shell.env["COLUMNS"] = "80"

    lines = shell.ok("top", TERM=term, TZ="UTC").out.splitlines()

    assert "\x1b" not in "".join(lines)
    assert lines[0].startswith("dibs top  ")
    assert "QUEUES 1                ready running delayed  dead    done   change consumers" in lines
    assert "fragile                     0       0       0     1     0/s                  0" in lines
    assert "no workers" in lines
    assert lines[-1].endswith("  dead   tasks.fail                               ValueError: boom")


def test_on_a_dumb_terminal_top_prints_one_snapshot(shell: Shell) -> None:
    shell.make_dead("boom")
    shell.env["TERM"] = "dumb"

    ran = shell.at_terminal("top", answer="")

    assert (ran.code, ran.err) == (0, "")
    assert "ValueError: boom" in ran.out


@pytest.mark.parametrize("interval", ["0", "-1", "nan", "inf", "x"])
def test_an_interval_that_makes_no_sense_is_refused(shell: Shell, interval: str) -> None:
    assert shell.dibs("top", "--interval", interval).code == 2
