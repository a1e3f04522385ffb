"""Workers drop the dead letters that are older than the app's `keep_dead`."""

import logging
import signal
import threading
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers import connect
from dibs.brokers.rabbitmq.admin.browser import Browser
from dibs.errors import BrokerUnavailable
from dibs.testing import Sandbox
from dibs.worker.supervisor.features import dead_pruner
from dibs.worker.supervisor.features.dead_pruner import DeadPruner, DropStopped, drop_older
from tests.support.letters import DAY, count_dead, dead_ids, lay
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker
from tests.support.worlds_rabbitmq import RabbitWorld

APP = """
import datetime as dt, dibs
app = dibs.Dibs({url!r}, namespace={namespace!r}, keep_dead={keep_dead})
app.task(name="work")(lambda: "done")
app.task(name="fail", retries=0)(lambda: 1 / 0)
app.queue("mail")
"""
#: More letters than every worker may read on RabbitMQ.
MANY = 600


@pytest.fixture
def app(shared_world):
    with closing(make_app(shared_world)) as made:
        yield made


@pytest.fixture
def rabbit_world(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as world:
        yield world


@pytest.fixture
def deliveries(monkeypatch):
    """The letters that RabbitMQ has delivered to this process."""
    seen, on_message = [], Browser._on_message
    monkeypatch.setattr(Browser, "_on_message", lambda *given: (seen.append(1), on_message(*given)))
    return seen


def make_app(world, **options):
    app = Dibs(world.url, namespace=getattr(world, "namespace", ""), **options)
    app.task(name="work")(lambda: "done")
    app.task(name="fail", retries=0)(lambda: 1 / 0)
    return app


def start_worker(world, folder, *options, keep_dead="dt.timedelta(days=7)"):
    source = APP.format(url=world.url, namespace=getattr(world, "namespace", ""), keep_dead=keep_dead)
    (folder / "jobs.py").write_text(source)
    return Worker("jobs:app", "-p", "1", *options, directory=folder / "logs", env={}, cwd=folder)


def prune(*brokers, keep_dead=7 * DAY, queues=("default",)):
    """Make the pass of a burst worker with each broker, all at once."""
    pruners = [DeadPruner(broker, queues, keep_dead, is_burst=True) for broker in brokers]
    until(lambda: not any(pruner.is_running for pruner in pruners))


def drops(app):
    return [(each.action, each.source, each.targets, each.count, each.details) for each in app.control.audit()]


def test_a_burst_worker_drops_the_old_letters_of_the_queues_that_it_consumes(shared_world, app, tmp_path):
    broker = shared_world.open()
    lay(broker, "default", 8 * DAY, 2)
    kept = {
        "default": lay(broker, "default", 6 * DAY),
        "mail": lay(broker, "mail", 8 * DAY),
        "foreign": lay(broker, "foreign", 8 * DAY),
    }

    with start_worker(shared_world, tmp_path, "--burst", "-q", "default") as worker:
        assert worker.wait() == 0

    assert {queue: dead_ids(broker, queue) for queue in kept} == kept
    assert drops(app) == [("drop", "worker", ("default",), 2, "older than keep_dead=7d")]
    assert "dead letters dropped after keep_dead queue=default count=2" in worker.log


@pytest.mark.parametrize("options", [(), ("--preload",), ("--reload",)], ids=str)
def test_a_running_worker_drops_a_letter_that_has_grown_old(shared_world, app, tmp_path, options):
    with start_worker(shared_world, tmp_path, *options, keep_dead=1) as worker:
        worker.wait_ready()
        app.tasks["fail"].enqueue()

        until(lambda: drops(app))

        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
    assert drops(app) == [("drop", "worker", ("default",), 1, "older than keep_dead=1s")]
    assert app.control.dead() == []


def test_a_worker_without_the_option_starts_no_pruner(tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app:
        old = lay(app.broker, "default", 9000 * DAY)
        (tmp_path / "jobs.py").write_text(APP.format(url=app.url, namespace="", keep_dead=None))

        with Worker(
            "jobs:app", "--burst", directory=tmp_path / "logs", env={"PYTHONVERBOSE": "1"}, cwd=tmp_path
        ) as w:
            assert w.wait() == 0

        assert "broker_client" in w.log
        assert "dead_pruner" not in w.log
        assert dead_ids(app.broker, "default") == old


def test_a_pass_that_drops_nothing_leaves_no_record(shared_world, app):
    young = lay(app.broker, "default", DAY)

    prune(shared_world.open())

    assert (dead_ids(app.broker, "default"), drops(app)) == (young, [])


def test_a_replayed_letter_that_dies_again_is_young(shared_world, app):
    old = lay(app.broker, "default", 8 * DAY, task="fail", body=b'{"args":[]}', content_type="application/json")
    app.control.replay(old)
    until(app.drain)
    until(app.control.dead)

    prune(shared_world.open())

    assert dead_ids(app.broker, "default") == old


def test_the_on_dead_job_of_a_dropped_letter_still_runs(shared_world, app):
    errors = []
    app.on_dead(name="alert", queue="alerts")(lambda dead: errors.append(dead.error_class))
    app.control.pause("alerts")
    app.tasks["fail"].enqueue()
    until(app.drain)

    until(lambda: prune(shared_world.open(), keep_dead=0.001) or len(drops(app)) == 2)
    app.control.resume("alerts")

    until(lambda: app.drain() and errors)
    assert errors == ["builtins.ZeroDivisionError"]


def test_the_jobs_that_a_dropped_letter_has_stalled_are_cancelled(shared_world, app, tmp_path):
    job = app.tasks["work"].using(after=app.tasks["fail"].prepare()).enqueue()
    with start_worker(shared_world, tmp_path, keep_dead=None):
        until(lambda: job.status() == "dead")

        until(lambda: prune(shared_world.open(), keep_dead=0.5) or drops(app))

        until(lambda: job.status() == "cancelled")
    assert drops(app) == [("drop", "worker", ("default",), 1, "older than keep_dead=0.5s, cancels 1 other job")]


def test_a_stop_ends_the_drop_after_a_batch_and_the_audit_has_its_count(shared_world, app):
    lay(app.broker, "default", 8 * DAY, 1100)

    with pytest.raises(DropStopped):
        drop_older(shared_world.open(), "default", DAY, keep_dead=DAY, is_stopping=lambda: True)

    (record,) = app.control.audit()
    assert 0 < record.count < 1100
    assert len(dead_ids(app.broker, "default")) == 1100 - record.count


def test_later_passes_share_their_cutoff_so_that_many_workers_write_few_records(monkeypatch):
    ages = []
    monkeypatch.setattr(dead_pruner, "drop_older", lambda _broker, _queue, age, **_: ages.append(age))
    pruner = DeadPruner(Dibs("memory://").broker, ["default"], DAY, is_burst=True)
    until(lambda: not pruner.is_running)

    for now in (1810, 3590):
        with monkeypatch.context() as patch:
            patch.setattr(dead_pruner.time, "time", lambda now=now: now)
            pruner._make_pass(1800)

    assert ages == [DAY, DAY + 10, DAY + 1790]


def test_an_outage_is_logged_once_and_the_drop_is_repeated(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(dead_pruner, "_LONGEST_INTERVAL", 0.01)
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app, closing(Dibs(app.url)) as other:
        lay(app.broker, "default", 8 * DAY)
        failures, drop = [BrokerUnavailable("down")] * 5, other.broker.drop

        def flaky(*arguments, **keywords):
            if failures:
                raise failures.pop()
            return drop(*arguments, **keywords)

        monkeypatch.setattr(other.broker, "drop", flaky)

        with closing(DeadPruner(other.broker, ["default"], DAY, is_burst=False)):
            until(lambda: drops(app))

    assert [record.levelno for record in caplog.records if record.levelno > logging.INFO] == [logging.WARNING]


def test_a_drop_that_hangs_holds_up_neither_jobs_nor_the_stop(postgres_world, tmp_path):
    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
    with closing(make_app(postgres_world)) as app, postgres_world.connect() as connection, connection.transaction():
        lay(app.broker, "default", 8 * DAY)
        connection.execute("SELECT 1 FROM dibs.dibs_states FOR UPDATE")
        with start_worker(postgres_world, tmp_path) as worker:
            until(lambda: postgres_world.sql(waiting))

            assert app.tasks["work"].enqueue().result(TIMEOUT) == "done"
            worker.signal(signal.SIGTERM)

            assert worker.wait() == 0
            assert "could not drop" not in worker.log  # it has not waited for the drop's timeout


def test_drain_and_the_sandbox_drop_nothing():
    app = Dibs("memory://", keep_dead=1)
    fail = app.task(name="fail", retries=0)(lambda: 1 / 0)

    with Sandbox(failures="ignore") as sandbox:
        fail.enqueue()
        sandbox.advance(3)  # briefly, because it also runs the schedules of other tests' apps
        app.drain()

        assert len(app.control.dead()) == 1
    assert not any(thread.name == "dibs-dead-pruner" for thread in threading.enumerate())


def test_rabbitmq_delivers_many_letters_once_for_all_workers_and_restarts(rabbit_world, deliveries):
    broker = rabbit_world.open()
    lay(broker, "default", 8 * DAY)
    young = lay(broker, "default", DAY, MANY)

    prune(*(rabbit_world.open() for _ in range(3)))
    until(lambda: count_dead(broker, "default") == MANY)
    prune(rabbit_world.open())
    prune(rabbit_world.open())

    assert len(deliveries) == MANY + 1
    assert dead_ids(broker, "default") == young


def test_rabbitmq_reads_many_letters_again_after_the_rest(rabbit_world):
    lay(rabbit_world.open(), "default", DAY, MANY)
    assert rabbit_world.open().claim_dead_scan("default", DAY)

    assert not rabbit_world.open().claim_dead_scan("default", DAY)
    assert rabbit_world.open().claim_dead_scan("default", 0)


def test_rabbitmq_stores_nothing_for_a_few_letters(rabbit_world):
    lay(rabbit_world.open(), "default", DAY)

    prune(rabbit_world.open())

    assert rabbit_world.recorded("dibs.control") == []


def test_without_a_ledger_each_worker_reads_many_letters_once(rabbit_world, deliveries):
    broker, unrecorded = (
        rabbit_world.open(),
        connect(f"{rabbit_world.url}?ledger=off", namespace=rabbit_world.namespace),
    )
    lay(broker, "default", 8 * DAY)
    lay(broker, "default", DAY, MANY)

    prune(unrecorded)
    until(lambda: count_dead(broker, "default") == MANY)
    prune(unrecorded)

    assert len(deliveries) == MANY + 1


def test_a_user_that_may_not_read_letters_gets_one_warning(rabbit_world, rabbit_node, caplog):
    broker, queues = rabbit_world.open(), ["default", "mail"]
    old = [lay(broker, queue, 8 * DAY) for queue in queues]

    with rabbit_node.user("restricted", configure=".*", write=".*", read=r"^(?!.*\.dead$)") as url:
        prune(connect(url, namespace=rabbit_world.namespace), queues=queues)

    assert [dead_ids(broker, queue) for queue in queues] == old
    (warning,) = [record.getMessage() for record in caplog.records if record.levelno > logging.INFO]
    assert "keep_dead could not drop" in warning
    assert "default.dead" in warning
