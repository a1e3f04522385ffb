"""Writes inside `atomic()`, by default and with the options `on_commit` and `database`."""

import ast
import inspect
from pathlib import Path

import pytest

from dibs.brokers.contract import Broker
from dibs.client.deferred import DeferredBroker

SHARED = "backend['OPTIONS'] = {'database': 'default'}\ndatabase['OPTIONS'] = {'transaction_mode': 'IMMEDIATE'}"
ON_COMMIT = "backend['OPTIONS'] = {'on_commit': True}"
BEFORE = {
    "schedules": {"paused": False, "removed": False, "resumed": True},
    "paused": ["resumed"],
    "paused_tasks": ["shop.resumed"],
    "dead": ["dropped", "replayed"],
    "ready": {"purged": 1},
    "is_cancelled": False,
    "limits": [],
}
AFTER = {
    "schedules": {"added": False, "paused": True, "resumed": False},
    "paused": ["paused"],
    "paused_tasks": ["shop.paused"],
    "dead": [],
    "ready": {"default": 1, "plain": 1, "purged": 1, "replayed": 1},
    "is_cancelled": True,
    "limits": ["printer"],
}
ANSWERS = ["added", None, "requested", 1, 1, 1]


def write_everything(project, *, is_async):
    project.env["PYTHONPATH"] = str(Path(__file__).parents[2])
    found = project.shell(f"""
        from shop.writes import prepare, state, write
        from tests.support.waiting import until
        call_command("migrate", run_syncdb=True)
        prepare()
        until(lambda: state() == {BEFORE})
        found = [write(is_async={is_async}, must_fail=True), state(), write(is_async={is_async}, must_fail=False)]
        until(lambda: state() == {AFTER})
        print(found)
    """)
    return ast.literal_eval(found)


def test_every_write_follows_the_commit(project, world):
    options = {"url": world.url, "namespace": getattr(world, "namespace", "")}
    project.configure(f"backend['OPTIONS'] = {options}")

    assert write_everything(project, is_async=False) == [ANSWERS, BEFORE, ANSWERS]


@pytest.mark.parametrize(("settings", "is_async"), [(SHARED, False), (SHARED, True), (ON_COMMIT, True), ("", True)])
def test_so_do_the_async_forms_and_the_writes_to_a_shared_file(project, settings, is_async):
    project.configure(settings)

    assert write_everything(project, is_async=is_async) == [ANSWERS, BEFORE, ANSWERS]


def test_each_method_of_a_broker_is_deferred_or_need_not_be():
    methods = {name: each for name, each in vars(Broker).items() if inspect.isfunction(each) and name[0] != "_"}
    deferred = methods.keys() & vars(DeferredBroker).keys()

    reads = {"dead", "dead_causes", "check_storage", "examine", "unattended_jobs"}
    assert methods.keys() - deferred == {*reads, "declare", "send_in", "consume", "claim_dead_scan", "close"}
    for name in deferred:
        assert inspect.signature(getattr(DeferredBroker, name)) == inspect.signature(methods[name])


def test_an_early_retry_follows_the_commit(project):
    project.configure(SHARED)

    found = project.shell("""
        from django.db import transaction
        from dibs import Retry
        from dibs.django import app
        @app.task(name="later", retries=1)
        def later():
            raise Retry(delay=3600)
        job, found = later.enqueue(), []
        app.drain()
        for must_fail in (True, False):
            with transaction.atomic():
                found.append(app.control.retry(all=True))
                transaction.set_rollback(must_fail)
            found.append(job.status())
        print(found)
    """)

    assert ast.literal_eval(found) == [1, "delayed", 1, "ready"]


def test_the_end_of_a_pause_and_a_cancel_by_filter_follow_the_commit(project):
    project.configure(SHARED)

    found = project.shell("""
        from dibs import Limit, Retry
        @app.task(name="later", retries=1, limit=Limit("crm", running=1).by("account"))
        def later(account):
            raise Retry(delay=3600, pause_limit=True)
        job, found = later.enqueue("acme"), []
        app.drain()
        for must_fail in (True, False):
            with transaction.atomic():
                found += [app.control.resume_limit("crm", key="acme"), app.control.cancel(task="later")]
                transaction.set_rollback(must_fail)
            found.append(job.status())
        print([*found, app.control.resume_limit("crm")])
    """)

    assert ast.literal_eval(found) == [1, 1, "delayed", 1, 1, "cancelled", 0]


@pytest.mark.parametrize("settings", [SHARED, ON_COMMIT])
def test_the_first_transaction_can_use_what_it_has_written(project, settings):
    project.configure(settings)
    project.manage("migrate", "--run-syncdb")

    found = project.shell("""
        import unittest
        from dibs import Every, UnknownJob, UnknownQueue, UnknownSchedule
        raises = unittest.TestCase().assertRaises
        app.queue("new")
        with transaction.atomic():
            Order.objects.create()
            app.schedules.put("kept", Every(days=1), double.prepare(1))
            app.schedules.run("kept")
            with transaction.atomic():
                app.schedules.put("lost", Every(days=1), double.prepare(2))
                lost = double.enqueue(3)
                transaction.set_rollback(True)
            raises(UnknownSchedule, app.schedules.pause, "lost")
            raises(UnknownJob, lost.cancel)
            raises(UnknownQueue, app.control.purge, "missing")
            app.job(double.enqueue(4).id).cancel()
        print([each.name for each in app.schedules], [int(done.result) for done in app.drain()])
    """)

    assert found == "['kept'] [2]"


def test_a_failing_callback_loses_no_later_write(project):
    project.configure(ON_COMMIT)

    found = project.shell("""
        from dibs import Every
        double.using(id="taken").enqueue(1)
        seen = []
        try:
            with transaction.atomic():
                transaction.on_commit(lambda: seen.append(len(app.jobs().jobs)) or 1 / 0)
                transaction.on_commit(lambda: seen.append("skipped by Django"))
                double.using(id="taken").enqueue(2)
                double.enqueue(3)
                app.schedules.put("report", Every(days=1), double.prepare(4))
        except ZeroDivisionError:
            print(seen, "report" in app.schedules, [int(done.result) for done in app.drain()])
    """)

    assert found == "[1] True [2, 6]"


def test_an_outage_after_the_commit_is_waited_for_once_and_names_each_lost_write(project):
    project.configure("backend['OPTIONS'] = {'on_commit': True, 'handover_timeout': 0.1}")

    found = project.shell("""
        import logging.handlers, sqlite3
        from dibs import BrokerBusy
        logging.getLogger("dibs.producer").addHandler(log := logging.handlers.BufferingHandler(100))
        double.enqueue(0)
        (other := sqlite3.connect(app.broker.location)).execute("BEGIN IMMEDIATE")
        attempts, send = [], app.broker.send
        app.broker.send = lambda messages: attempts.append(messages) or send(messages)
        try:
            with transaction.atomic():
                double.using(id="first").enqueue(1)
                double.using(id="second").enqueue(2)
                app.control.pause("default")
        except BrokerBusy:
            print(len(attempts), [record.args[0] for record in log.buffer])
    """)

    assert found == "1 ['first', 'second', 'pause default', 'audit pause']"


@pytest.mark.parametrize("settings", [SHARED, ON_COMMIT])
def test_reading_a_job_before_the_commit_names_the_transaction(project, settings):
    project.configure(settings)
    project.manage("migrate", "--run-syncdb")

    found = project.shell("""
        from dibs import UnknownJob
        with transaction.atomic():
            for job in (double.enqueue(1), app.job("other")):
                try:
                    job.status()
                except UnknownJob as error:
                    print("transaction" in str(error).rpartition(". ")[2], end=" ")
    """)

    assert found.split() == ["True", "False"]


@pytest.mark.parametrize("option", ["'database': 'default'", "'url': f\"sqlite:///{database['NAME']}?share=1\""])
def test_a_read_inside_a_write_transaction_on_the_same_file_never_asks_for_the_lock(project, option):
    project.configure(f"backend['OPTIONS'] = {{{option}}}")
    project.manage("migrate", "--run-syncdb")

    found = project.shell("""
        from django.db import connection
        from dibs.brokers.sqlite.storage import transactions
        job = double.enqueue(1)
        app.queue("new")
        with transaction.atomic():
            connection.cursor().execute("CREATE TABLE mine (x)")
            transactions.take_write_lock = None
            print(job.status(), "new" in [queue.name for queue in app.control.queues()])
    """)

    assert found.split() == ["ready", "True"]
