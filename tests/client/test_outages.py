"""A call ends by its own timeout while the server is away, and goes on after its connection was replaced."""

import asyncio
import threading
from concurrent.futures import Future
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from dibs import BrokerBusy, BrokerUnavailable, Dibs, ResultPending
from dibs.cli.main import main
from dibs.outcome import Dead, Done
from dibs.process import deadlines, threads
from tests.support.proxy import Proxy
from tests.support.waiting import TIMEOUT, receive, until

servers = pytest.mark.parametrize("world", ["postgres", "rabbitmq"], indirect=True)
postgres = pytest.mark.parametrize("world", ["postgres"], indirect=True)
AWAY = BrokerUnavailable, BrokerBusy
TIMED = {
    "result": (lambda app: app.job("waiting").result(0.1), ResultPending),
    "result at once": (lambda app: app.job("waiting").result(0), AWAY),
    "aresult": (lambda app: asyncio.run(app.job("waiting").aresult(0.1)), ResultPending),
    "aresult at once": (lambda app: asyncio.run(app.job("waiting").aresult(0)), AWAY),
    "jobs": (lambda app: app.jobs(timeout=0.1), AWAY),
    "ajobs": (lambda app: asyncio.run(app.ajobs(timeout=0.1)), AWAY),
}
WRITES = {
    "cancel": lambda app: app.job("waiting").cancel() in {"cancelled", "requested"},
    "pause": lambda app: app.control.pause("default") or app.control.queues()[0].is_paused,
    "resume": lambda app: app.control.resume("default") is None,
    "pause_task": lambda app: app.control.pause_task("work") or app.control.paused_tasks(),
    "purge": lambda app: app.control.purge("default") == 1,
    "replay": lambda app: app.control.replay("dead") == 1,
    "drop": lambda app: app.control.drop("dead") == 1,
    "limit": lambda app: app.broker.gate.override("mail", 2) or app.broker.gate.overrides() == {"mail": 2},
}
READS = {
    "status": lambda app: app.job("waiting").status() == "ready",
    "result": lambda app: app.job("done").result(TIMEOUT) == 7,
    "jobs": lambda app: len(app.jobs().jobs) == 3,
    "queues": lambda app: app.control.queues()[0].ready == 1,
    "workers": lambda app: app.control.workers() == [],
    "dead": lambda app: len(app.control.dead()) == 1,
    "errors": lambda app: app.control.errors() is not None,
    "schedules": lambda app: app.broker.schedules.read() == [],
}


@pytest.fixture
def proxy(world):
    with Proxy(urlsplit(world.url).port) as proxy:
        yield proxy


@pytest.fixture
def app(world, proxy):
    """An app that has not connected yet. Its broker has the jobs "done", "dead" and "waiting"."""
    with closing(make_app(world, world.url)) as other:
        with closing(other.broker.consume(["default"], limit=1)) as consumer:
            for name, outcome in ("done", Done(result=b"7")), ("dead", Dead(reason="failed", error="No")):
                other.tasks["work"].using(id=name).enqueue()
                consumer.settle([(receive(consumer, 1)[0], outcome)])
        other.tasks["work"].using(id="waiting").enqueue()
    with closing(make_app(world, world.url.replace(f":{urlsplit(world.url).port}", f":{proxy.port}"))) as app:
        yield app


def make_app(world, url):
    app = Dibs(url, namespace=getattr(world, "namespace", ""), handover_timeout=4 * TIMEOUT)
    app.task(name="work")(lambda: None)
    return app


def begin(call, *arguments):
    future = Future()
    threading.Thread(target=threads.resolve, args=(future, lambda: call(*arguments)), daemon=True).start()
    return future


def assert_timeouts_hold(app):
    calls = {name: begin(call, app) for name, (call, _) in TIMED.items()}
    for name, (_, expected) in TIMED.items():
        assert isinstance(calls[name].exception(TIMEOUT), expected), name


@servers
@pytest.mark.parametrize("is_connected", [False, True])
def test_timeouts_hold_while_the_server_is_silent(app, proxy, is_connected):
    if is_connected:
        app.jobs()

    with proxy.silence():
        assert_timeouts_hold(app)

    assert app.job("done").result(TIMEOUT) == 7


@servers
@pytest.mark.parametrize("is_connected", [False, True])
def test_timeouts_hold_while_the_server_refuses_connections(app, proxy, is_connected):
    if is_connected:
        app.jobs()
    proxy.refuse()
    proxy.cut()

    try:
        assert_timeouts_hold(app)
    finally:
        proxy.accept()
    assert app.job("done").result(TIMEOUT) == 7


@servers
def test_timeouts_hold_while_other_calls_have_the_connection_and_all_threads(app, proxy, monkeypatch):
    monkeypatch.setattr(threads, "_MOST", 1)
    app.jobs()

    with proxy.silence():
        other = begin(asyncio.run, app.control.aqueues())
        until(lambda: proxy.held["to the server"])
        assert_timeouts_hold(app)

    assert other.result(TIMEOUT)


@servers
def test_a_timeout_of_zero_reads_results_from_a_distant_server(app, proxy):
    proxy.latency = 0.06

    assert app.job("done").result(0) == 7
    calls = [begin(app.job("done").result, 0) for _ in range(3)]

    assert [call.result(2 * TIMEOUT) for call in calls] == [7, 7, 7]


@servers
@pytest.mark.parametrize("name", READS | WRITES)
def test_a_call_goes_on_if_its_connection_turns_out_to_be_dead(app, proxy, name):
    app.jobs()
    app.control.queues()

    with proxy.silence():
        call = begin((READS | WRITES)[name], app)
        until(lambda: proxy.held["to the server"])
        proxy.cut()

    assert call.result(TIMEOUT)


@postgres
@pytest.mark.parametrize("name", WRITES)
def test_a_write_leaves_a_server_that_became_read_only(app, name):
    with app.broker._engine.session() as session, session.read():
        session.connection.execute_verbatim("SET default_transaction_read_only = on")

    assert WRITES[name](app)


@postgres
def test_a_purge_whose_commit_is_not_answered_is_not_repeated(app, world, proxy):
    world.sql(
        "CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS "
        "'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';"
        "CREATE CONSTRAINT TRIGGER stall AFTER DELETE ON dibs.dibs_states INITIALLY DEFERRED "
        "FOR EACH ROW EXECUTE FUNCTION stall()"
    )
    with world.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        call = begin(app.control.purge, "default")
        until(lambda: world.sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
        proxy.cut()

    with pytest.raises(BrokerUnavailable, match="may or may not"):
        call.result(TIMEOUT)


@servers
@pytest.mark.long
def test_reads_and_a_cancel_survive_a_restart(app, world, proxy):
    assert all(read(app) for read in READS.values())

    with proxy.silence("to the client"):
        calls = {name: begin(read, app) for name, read in READS.items() if name != "queues"}
        until(lambda: proxy.held["to the client"])
        world.restart()

    assert [name for name, call in calls.items() if not call.result(TIMEOUT)] == []
    assert WRITES["cancel"](app)


@postgres
@pytest.mark.long
def test_a_cancel_moves_to_the_new_primary(world):
    node = world.node
    with (
        node.standby() as standby,
        closing(make_app(world, world.url_for(port=f"{node.port},127.0.0.1:{standby.port}"))) as app,
    ):
        job = app.tasks["work"].enqueue()
        standby.promote()

        with node.configured(default_transaction_read_only="on"):
            assert job.cancel() == "cancelled"


@postgres
def test_the_command_that_lists_jobs_waits_for_a_slow_server(app, monkeypatch, capsys):
    monkeypatch.setattr(deadlines, "_ANSWER", 0)
    monkeypatch.setattr("dibs.cli.jobs.TIMEOUT", 0)

    assert main(["jobs", "--task", "work", "--url", app.url]) == 0
    assert "waiting" in capsys.readouterr().out
