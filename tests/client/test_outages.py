"""A call ends by its own timeout while the server is away, and goes on after its connection was replaced."""

import asyncio
import os
import stat
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from dibs import BrokerUnavailable, Job
from dibs.brokers.postgres.libpq.login import OPEN, Login
from dibs.cli.main import main
from dibs.outcome import Dead, Done
from dibs.process import deadlines, threads
from tests.support.proxy import Proxy
from tests.support.timed_calls import AWAY, assert_timeouts_hold, begin, make_app
from tests.support.waiting import TIMEOUT, receive, until

servers = pytest.mark.parametrize("world", ["postgres", "rabbitmq"], indirect=True)
postgres = pytest.mark.parametrize("world", ["postgres"], indirect=True)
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


POLLS = {
    "result": lambda app: app.job("done").result(0) == 7,
    "aresult": lambda app: asyncio.run(app.job("done").aresult(0)) == 7,
    "jobs": lambda app: app.jobs(timeout=0) is not None,
}


def give_up_a_login(app, proxy, monkeypatch, poll=POLLS["result"]):
    """Poll twice while the server is silent, and then allow every answer all the time that it needs."""
    monkeypatch.setenv("PGCONNECT_TIMEOUT", str(round(2 * TIMEOUT)))
    monkeypatch.setattr("dibs.brokers.rabbitmq.amqp.login._CONNECT_TIMEOUT", TIMEOUT)
    monkeypatch.setattr(deadlines, "_ANSWER", 0.05)
    with proxy.silence():
        for _ in range(2):
            with pytest.raises(AWAY):
                poll(app)
        until(lambda: proxy.held["to the server"])
    monkeypatch.setattr(deadlines, "_ANSWER", TIMEOUT)


@servers
@pytest.mark.parametrize("name", ["result", "aresult", "jobs"])
def test_a_login_that_outlasts_a_poll_serves_a_later_one(app, proxy, monkeypatch, name):
    give_up_a_login(app, proxy, monkeypatch, POLLS[name])

    assert POLLS[name](app)
    assert proxy.accepted == proxy.connections  # none was given up


@postgres
def test_a_poll_logs_in_again_if_the_server_has_ended_the_begun_login(app, proxy, monkeypatch):
    give_up_a_login(app, proxy, monkeypatch)
    proxy.cut()

    assert POLLS["result"](app)


@postgres
def test_a_call_with_time_for_a_whole_login_does_not_rely_on_a_begun_one(app, proxy, monkeypatch):
    give_up_a_login(app, proxy, monkeypatch)

    assert app.job("done").status() == "done"
    assert proxy.accepted == 2
    until(lambda: proxy.connections == 1)


@postgres
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_begun_login_does_not_cross_a_fork_and_ends_with_its_app(app, proxy, monkeypatch):
    give_up_a_login(app, proxy, monkeypatch)
    (login,) = (each for each in OPEN if isinstance(each, Login) and not each.is_closed)

    if (child := os.fork()) == 0:
        os._exit(stat.S_ISSOCK(os.fstat(login.fileno()).st_mode))
    app.close()

    assert os.waitpid(child, 0)[1] == 0
    until(lambda: proxy.connections == 0)


@postgres
def test_a_poll_goes_on_to_the_next_host_while_the_first_is_silent(app, world, proxy):
    url = world.url_for(port=f"{proxy.port},127.0.0.1:{world.node.port}")
    with closing(make_app(world, url)) as other:
        with proxy.silence():
            assert POLLS["result"](other)

        until(lambda: proxy.connections == 0)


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
def test_reads_and_a_cancel_survive_a_restart(app, world, proxy):
    assert all(read(app) for read in READS.values())

    with proxy.silence("to the client"):
        calls = {name: begin(read, app) for name, read in READS.items() if name != "queues"}
        until(lambda: proxy.held["to the client"])
        world.restart()

    assert [name for name, call in calls.items() if not call.result(TIMEOUT)] == []
    assert WRITES["cancel"](app)


@postgres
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


@postgres
def test_the_command_that_prints_a_result_waits_for_a_slow_login(app, proxy, monkeypatch, capsys):
    monkeypatch.setattr(deadlines, "_ANSWER", 0)
    read = Job.result

    def read_with_time_only_after_the_login(job, timeout):
        if proxy.connections:
            monkeypatch.setattr(deadlines, "_ANSWER", TIMEOUT)
        return read(job, timeout)

    monkeypatch.setattr(Job, "result", read_with_time_only_after_the_login)
    proxy.latency = 0.01

    assert main(["result", "done", "--url", app.url]) == 0
    assert capsys.readouterr().out == "7\n"
