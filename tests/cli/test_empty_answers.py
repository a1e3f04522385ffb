"""An empty answer names the broker that was read, and a purge names the jobs that it left."""

import re
from contextlib import closing

import pytest

from dibs import Dibs
from tests.conformance.gated import Shop
from tests.support.worlds import open_app

EMPTY = (
    "jobs, queues, workers, schedules, limits, tasks, errors, audit, status, dead list, dead list q, dead show x, "
    "dead replay --all, dead drop x, purge q --yes, purge x --yes, cancel x, cancel -q q, retry --all, retry x, "
    "job x, result x, stack x, schedules show x, resume q, pause x, pause --task x, limits reset x, limits resume x"
)


@pytest.mark.parametrize("line", EMPTY.split(", "))
def test_an_empty_answer_names_the_broker_and_the_namespace_once(shell, line):
    (shell.directory / "shop.py").write_text("from dibs import Dibs\napp = Dibs(namespace='shop')\n")
    path = str(shell.directory / "queue.db")
    with closing(Dibs(f"sqlite:///{path}", namespace="shop")) as app:
        app.queue("q")
        app.send("q", "text")
        app.broker.purge("q", state="ready")

    ran = shell.dibs(*line.split(), DIBS_APP="shop:app")

    assert f"{path} (namespace shop)" in ran.out + ran.err
    assert (ran.out + ran.err).count(path) == 1


def test_an_empty_answer_in_json_has_no_remark(shell):
    shell.make_empty()

    assert shell.ok("jobs", "--json").err == ""


def test_a_purge_names_the_command_that_removes_the_rest(shared_world, shell):
    with open_app(shared_world, shell) as app, closing(Shop(app)) as shop:
        shop.start(running := shop.limited.enqueue("acme"))
        task = app.task(name="later")(lambda: None)
        delayed = [task.using(delay=3600).enqueue() for _ in range(2)]
        shop.until(lambda: all(job.status() == "delayed" for job in delayed))

        first = shell.ok("purge", "default", "--yes")
        second = shell.ok(*re.search(r"2 delayed\. .*To remove them: dibs (.*)", first.err)[1].split(), "--yes")

        assert first.out == "purged 0\n"
        assert f"The broker is {app.broker.location}" in first.err
        assert "left" not in second.err
        assert running.info().cancel_asked is None
        if app.broker.capabilities.counts_held:
            assert second.out == "purged 2\n"
        else:
            assert "Cancelled 2 delayed jobs" in second.err
            shop.until(lambda: all(job.info().cancel_asked for job in delayed))


def test_a_purge_of_all_deletes_every_waiting_job_and_no_dead_letter(shell):
    shell.make_dead("boom")
    with closing(shell.open()) as app:
        task = app.tasks["tasks.fail"]
        task.using(after=task.using(delay=3600).prepare()).enqueue()
        assert "1 delayed, 1 pending." in shell.ok("purge", "fragile", "--yes").err
        task.enqueue()

    ran = shell.ok("purge", "fragile", "--state", "all", "--yes")

    assert ran.out == "purged 3\n"
    assert ran.err == "dibs: Jobs left in the queue: 1 dead. To delete them: dibs dead drop --all -q fragile\n"
    assert shell.counts("fragile") == (0, 0, 1)


def test_a_purge_of_all_spares_the_running_input_of_a_pending_job(shared_world, shell):
    with open_app(shared_world, shell) as app, closing(Shop(app)) as shop:
        call = shop.limited.prepare("acme")
        pending = shop.limited.using(after=call).enqueue("other")
        shop.start(running := app.job(call.message.id))
        shop.until(lambda: pending.status() == "pending")

        ran = shell.ok("purge", "default", "--state", "all", "--yes")

        assert running.info().cancel_asked is None
        assert ("purged 1" if app.broker.capabilities.counts_held else "1 pending. To cancel") in ran.out + ran.err
