"""The commands on RabbitMQ: the same words, and '-' where it can't count."""

from contextlib import closing

import pika
import pytest

from dibs.brokers.contract import Queue
from dibs.model.message import new_id
from tests.cli.conftest import Shell
from tests.support.rabbit_node import Node
from tests.support.waiting import until
from tests.support.workers import Worker
from tests.support.worlds_rabbitmq import RabbitWorld


@pytest.fixture
def rabbit_shell(shell: Shell, rabbit_node: Node) -> Shell:
    """A shell on RabbitMQ, with queues of its own."""
    shell.env["DIBS_URL"] = rabbit_node.url
    tasks = shell.directory / "tasks.py"
    tasks.write_text(tasks.read_text().replace("Dibs()", f"Dibs(namespace='t{new_id()[-12:]}')"))
    shell.env["DIBS_APP"] = "tasks:app"
    return shell


def test_a_dead_letter_from_its_failure_to_its_end(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    ids = [shell.ok("enqueue", "tasks:app.fail", f'"number {number}"').out.strip() for number in range(2)]
    shell.ok("worker", "-p", "1", "-q", "fragile", "--burst")

    (row,) = shell.ok("dead", "list", "--json").json()
    assert (row["queue"], row["task"], row["reason"], row["count"]) == ("fragile", "tasks.fail", "failed", 2)
    letters = shell.ok("dead", "list", "fragile", "--json").json()
    assert sorted(letter["id"] for letter in letters) == sorted(ids)
    assert {letter["reason"] for letter in letters} == {"failed"}
    assert "ValueError: number 1" in shell.ok("dead", "show", ids[1]).out
    assert shell.ok("dead", "drop", ids[0], "--yes").out == "dropped 1\n"
    assert "no dead letter" in shell.refused("dead", "show", ids[0])
    assert shell.ok("dead", "replay", ids[1]).out == "replayed 1\n"
    assert shell.ok("dead", "list", "fragile").out == "no dead letters in fragile\n"
    assert shell.ok("purge", "fragile", "--yes").out == "purged 1\n"


def test_of_letters_with_one_id_those_that_fit_the_filter_are_dropped(rabbit_shell: Shell, rabbit_node: Node) -> None:
    shell = rabbit_shell
    with closing(RabbitWorld(rabbit_node)) as world:
        (shell.directory / "twins.py").write_text(
            f"from dibs import Dibs\napp = Dibs(namespace={world.namespace!r})\n"
        )
        broker = world.open()
        broker.declare([Queue(name="a")])
        with world.channel() as channel:
            channel.confirm_delivery()  # RabbitMQ may drop unconfirmed messages when their channel closes
            for reason in ("expired", "failed"):
                properties = pika.BasicProperties(message_id="twin", headers={"dibs-reason": reason})
                channel.basic_publish("", world.stored("a.dead"), b"x", properties)
        until(lambda: len(broker.dead("a", limit=2)) == 2)

        ran = shell.ok("dead", "drop", "-q", "a", "--reason", "expired", "--yes", DIBS_APP="twins:app")

        assert ran.out == "dropped 1\n"
        assert [letter.reason for letter in broker.dead("a", limit=2)] == ["failed"]


def test_queues_shows_what_the_server_can_count(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    shell.ok("send", "plain", "one", "two")

    lines = shell.ok("queues").out.splitlines()
    (plain,) = [info for info in shell.ok("queues", "--json").json() if info["name"] == "plain"]

    assert lines[0].startswith("amqp://")
    (line,) = [line.split() for line in lines if line.startswith("plain ")]
    assert line == ["plain", "2", "-", "-", "0", "0"]
    assert (plain["ready"], plain["running"], plain["delayed"]) == (2, None, None)


def test_a_burst_does_not_wait_for_what_is_paused(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    shell.ok("enqueue", "tasks:app.fail", '"me"')
    shell.ok("pause", "fragile")

    shell.ok("worker", "-p", "1", "-q", "fragile", "--burst")

    (fragile,) = [info for info in shell.ok("queues", "--json").json() if info["name"] == "fragile"]
    assert (fragile["ready"], fragile["dead"]) == (1, 0)


@pytest.mark.parametrize(
    "command", ["dead list", "dead show x", "dead replay x", "dead drop --all", "queues", "queues --json", "status"]
)
def test_without_an_app_and_a_ledger_it_must_be_told_the_queue(rabbit_shell: Shell, command: str) -> None:
    url = f"{rabbit_shell.env['DIBS_URL']}?ledger=off"

    assert "can't list its queues. Name a queue" in rabbit_shell.refused(
        *command.split(), DIBS_APP=None, DIBS_URL=url
    )


def test_queues_that_nobody_names_are_known_from_the_ledger(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    (job,) = shell.ok("enqueue", "tasks:app.fail", '"me"').out.split()
    shell.ok("worker", "-p", "1", "-q", "fragile", "--burst")
    app = next(line for line in (shell.directory / "tasks.py").read_text().splitlines() if line.startswith("app = "))
    (shell.directory / "bare.py").write_text(f"from dibs import Dibs\n{app}\n")

    listed = shell.ok("queues", "--json", DIBS_APP="bare:app").json()
    (dead,) = shell.ok("dead", "list", "--json", DIBS_APP="bare:app").json()

    assert [(info["name"], info["dead"]) for info in listed] == [("fragile", 1)]
    assert (dead["queue"], dead["count"]) == ("fragile", 1)
    assert "ValueError" in shell.ok("dead", "show", job, DIBS_APP="bare:app").out


def test_what_it_can_not_purge_is_told_in_one_line(rabbit_shell: Shell) -> None:
    rabbit_shell.ok("send", "plain", "one")

    assert "delayed" in rabbit_shell.refused("purge", "plain", "--state", "delayed", "--yes")


@pytest.mark.parametrize("command", [["dead", "list"], ["purge", "--yes"]], ids=" ".join)
def test_a_queue_that_is_not_there_is_told_in_one_line(rabbit_shell: Shell, command: list[str]) -> None:
    assert "'nosuch'" in rabbit_shell.refused(*command, "nosuch")


def test_a_job_from_its_enqueue_to_its_result(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    done = shell.ok("enqueue", "tasks:app.add", "1").out.strip()
    failed = shell.ok("enqueue", "tasks:app.fail", '"boom"').out.strip()
    assert shell.dibs("result", done).code == 7

    shell.ok("worker", "-p", "1", "--burst")

    assert shell.ok("result", done, "--wait", "20").out == "3\n"
    dead = shell.dibs("result", failed, "--wait", "20")
    assert (dead.code, dead.out) == (5, "")
    assert "ValueError: boom" in dead.err
    listed = {job["id"]: job["status"] for job in shell.ok("jobs", "--json").json()["jobs"]}
    assert listed == {done: "done", failed: "dead"}
    whole = shell.ok("job", done, "--json").json()
    assert (whole["status"], whole["result"], whole["body"]) == (
        "done",
        3,
        '{"args":[1],"kwargs":{},"names":["left"]}',
    )
    assert [run["outcome"] for run in whole["runs"]] == ["done"]
    assert "\nresult:\n3\n" in shell.ok("job", done).out


def test_a_cancel_is_a_request_that_a_worker_carries_out(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    job_id = shell.ok("enqueue", "tasks:app.add", "1").out.strip()

    said = shell.ok("cancel", job_id).out
    print(shell.ok("worker", "-p", "1", "--burst").err)

    assert (
        said
        == f"{job_id}  requested: a worker stops it; if it is running, other jobs of its executor may be restarted\n"
    )
    assert "was cancelled" in shell.refused("result", job_id, "--wait", "20", code=6)


def test_a_pause_is_shown_and_ended(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    shell.ok("send", "plain", "one")

    assert shell.ok("pause", "plain").out == "paused plain\n"
    (line,) = [line.split() for line in shell.ok("queues").out.splitlines() if line.startswith("plain ")]
    assert line[-1] == "paused"
    assert shell.ok("resume", "plain").out == "resumed plain\n"
    assert "paused" not in shell.ok("queues").out


def test_workers_answer_a_ping(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    shell.ok("queues")
    assert shell.ok("workers", "--json").json() == []

    with Worker("-p", "1", directory=shell.directory / "log", env=shell.env, cwd=shell.directory) as worker:
        worker.wait_ready()
        answers = []
        until(lambda: answers.extend(shell.ok("workers", "--json").json()) or answers)
        (told,) = answers

        assert told["pid"] == worker.pid
        assert sorted(told["queues"]) == ["default", "fragile", "plain"]


def test_during_an_alarm_all_is_told_but_who_is_at_work(rabbit_shell: Shell, rabbit_node: Node) -> None:
    shell = rabbit_shell
    job_id = shell.ok("enqueue", "tasks:app.add", "1", "--delay", "600").out.strip()
    with Worker("-p", "1", directory=shell.directory / "log", env=shell.env, cwd=shell.directory) as worker:
        worker.wait_ready()
        with rabbit_node.alarm():
            checked = shell.dibs("status", "--check", "--json")
            queues = shell.ok("queues", "--json").json()
            jobs = shell.ok("jobs", "--json")
            seen = shell.ok("top").out
            refused = shell.refused("workers", code=1)

    status = checked.json()
    assert (checked.code, status["ok"]) == (1, False)  # no job can be stored
    assert (status["workers"], status["running"], status["without_consumers"]) == (None, None, [])
    assert {info["name"] for info in queues} == {"default", "fragile", "plain"}
    assert [info["id"] for info in jobs.json()["jobs"]] == [job_id]
    assert "low on memory" in jobs.err
    assert "workers are unavailable" in seen
    assert "no failures" in seen
    assert "low on memory" in refused


def test_without_a_ledger_whoever_asks_is_told_so(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    shell.env["DIBS_URL"] += "?ledger=off" if "?" not in shell.env["DIBS_URL"] else "&ledger=off"
    job_id = shell.ok("enqueue", "tasks:app.add", "1").out.strip()

    for command in (
        ["jobs"],
        ["job", job_id],
        ["result", job_id],
        ["workers"],
        ["cancel", job_id],
        ["pause", "plain"],
    ):
        assert "ledger=off" in shell.refused(*command, code=1)
    assert shell.ok("queues").out != ""


def test_a_move_says_that_it_cannot_list_the_queues_of_a_family(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    with (shell.directory / "tasks.py").open("a") as file:
        file.write('\napp.queue("export-*")\n')
    url = f"{shell.env['DIBS_URL']}?ledger=off"
    shell.ok("enqueue", "tasks:app.fail", '"x"', DIBS_URL=url)

    ran = shell.ok("move", url, "sqlite:///target.db", "--dry-run")

    assert "cannot list the members of export-*" in ran.err


def test_without_a_ledger_a_purge_admits_that_it_cannot_see_delayed_jobs(rabbit_shell: Shell) -> None:
    shell = rabbit_shell
    shell.env["DIBS_URL"] += "?ledger=off"
    shell.ok("enqueue", "tasks:app.add", "1")

    refused = shell.dibs("purge", "default", "--state", "all", "--yes")
    ran = shell.ok("purge", "default", "--yes")

    assert refused.code
    assert "ledger=off" in refused.err
    assert ran.out == "purged 1\n"
    assert "such as delayed ones, may be left" in ran.err
