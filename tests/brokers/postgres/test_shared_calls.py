"""Concurrent reads, and enqueues with keys, share round trips. Each still succeeds or fails alone."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from dibs import Dibs, Unique
from dibs.brokers.postgres import producer, shared_reads
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.sql.transitions import Transaction
from dibs.errors import AccessRefused, JobExists, UnknownJob
from dibs.outcome import LARGE_RESULT_BYTES
from tests.support.proxy import Proxy
from tests.support.waiting import TIMEOUT, until

LARGE = "x" * (LARGE_RESULT_BYTES + 1)


def echo(key: str, text: str = "") -> str:
    return LARGE if key == "large" else text or key


@pytest.fixture
def proxy(postgres_server):
    with Proxy(postgres_server.port) as started:
        yield started


@pytest.fixture
def app(postgres_world, proxy):
    with closing(Dibs(postgres_world.url_for(port=proxy.port))) as opened:
        opened.task(name="unique", unique="key")(echo)
        opened.task(name="debounced", unique=Unique(by="key", debounce=0.001))(echo)
        opened.task(name="plain")(echo)
        opened.tasks["unique"].using(id="taken").enqueue("first")
        yield opened


def together(app, *calls, waiting=None, meanwhile=lambda: None):
    """Make calls in this order while the connection is in use, and return their futures."""
    waiting = app.broker._engine._producer._keyed.get().waiting if waiting is None else waiting
    futures = []
    with ThreadPoolExecutor(len(calls)) as pool:
        with app.broker._engine.session():
            for call in calls:
                futures.append(pool.submit(call))
                until(lambda: len(waiting) == len(futures))
        meanwhile()
    return futures


def test_each_call_gets_the_job_of_its_own_key(app):
    calls = [partial(app.tasks["unique"].enqueue, key) for key in ("a", "b", "a", "first")]

    a, b, again, first = (each.result() for each in together(app, *calls))

    assert (again.id, first.id, len({a.id, b.id, first.id})) == (a.id, "taken", 3)
    app.drain()
    assert [job.result(0) for job in (a, b, first)] == ["a", "b", "first"]


def test_the_last_debounced_call_gives_the_arguments(app):
    calls = [partial(app.tasks["debounced"].enqueue, "key", text) for text in "abc"]

    (job_id,) = {each.result().id for each in together(app, *calls)}

    until(lambda: app.job(job_id).status() == "ready")
    app.drain()
    assert app.job(job_id).result(0) == "c"


def test_a_taken_id_refuses_only_its_own_call(app):
    calls = [partial(app.tasks["unique"].using(id=name).enqueue, name) for name in ("a", "taken", "b")]

    sends = together(app, *calls)

    assert [type(each.exception()) for each in sends] == [type(None), JobExists, type(None)]
    assert sorted(job.id for job in app.jobs().jobs) == ["a", "b", "taken"]


def test_a_job_that_the_server_denies_fails_alone(app, postgres_world):
    postgres_world.sql("""
        ALTER TABLE dibs.dibs_calls ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY own ON dibs.dibs_calls USING (id <> 'denied')""")
    calls = [partial(app.tasks["unique"].using(id=name).enqueue, name) for name in ("a", "denied", "b")]

    assert [type(each.exception()) for each in together(app, *calls)] == [type(None), AccessRefused, type(None)]


def test_a_call_that_waits_for_a_lock_lets_the_others_go_on(app, postgres_world, monkeypatch):
    monkeypatch.setattr(producer, "_LOCK_TIMEOUT", 0.05)
    calls = [partial(app.tasks["unique"].using(id=name).enqueue, name) for name in ("a", "locked", "b")]
    with postgres_world.connect(autocommit=False) as connection:
        app.enqueue_in(connection, [app.tasks["plain"].using(id="locked").prepare("")])

        def roll_back_later():
            until(lambda: {"a", "b"} <= {job.id for job in app.jobs().jobs})
            connection.rollback()

        sends = together(app, *calls, meanwhile=roll_back_later)

    assert [each.result().id for each in sends] == ["a", "locked", "b"]


def test_a_lost_answer_to_the_shared_commit_stores_each_job_once(app, proxy, postgres_world, monkeypatch):
    exchange, is_lost = PostgresConnection._exchange, threading.Event()

    def lose_the_answer(connection, queued, *, is_committing=False):
        if not is_committing or is_lost.is_set():
            return exchange(connection, queued, is_committing=is_committing)
        is_lost.set()
        with ThreadPoolExecutor(1) as pool, proxy.silence("to the client"):
            answer = pool.submit(exchange, connection, queued, is_committing=True)
            until(lambda: len(postgres_world.sql("SELECT 1 FROM dibs.dibs_calls")) == 3)
            proxy.cut()
        return answer.result()

    monkeypatch.setattr(PostgresConnection, "_exchange", lose_the_answer)

    a, b, again = (each.result() for each in together(app, *[partial(app.tasks["unique"].enqueue, k) for k in "aba"]))

    assert (a.id, {job.id for job in app.jobs().jobs}) == (again.id, {a.id, b.id, "taken"})


def interrupt_once(monkeypatch, owner, name):
    original = getattr(owner, name)

    def interrupt(*_):
        monkeypatch.setattr(owner, name, original)
        raise InterruptedError

    monkeypatch.setattr(owner, name, interrupt)


def test_an_interruption_of_the_sending_thread_costs_no_other_job(app, monkeypatch):
    interrupt_once(monkeypatch, Transaction, "enqueue_together")

    sends = together(app, *[partial(app.tasks["unique"].enqueue, key) for key in "abc"])

    stored = {each.result().id for each in sends if not isinstance(each.exception(), InterruptedError)}
    assert (len(stored), {job.id for job in app.jobs().jobs}) == (2, {*stored, "taken"})


def test_each_read_gets_its_own_answer(app):
    delayed = app.tasks["plain"].using(delay=3600).enqueue("")
    reads = [app.job(job_id).status for job_id in ("taken", "unknown", delayed.id)]

    ready, unknown, later = together(app, *reads, waiting=app.broker._engine._reads._waiting.get())

    assert (ready.result(), type(unknown.exception()), later.result()) == ("ready", UnknownJob, "delayed")
    assert not app.broker._engine._reads._waiting.get()


def test_an_interruption_of_the_sending_thread_fails_no_other_read(app, monkeypatch):
    interrupt_once(monkeypatch, shared_reads, "_send")

    reads = together(app, *[app.job("taken").status] * 3, waiting=app.broker._engine._reads._waiting.get())

    assert [each.result() for each in reads if not each.exception()] == ["ready", "ready"]


@pytest.fixture
def downloads(monkeypatch):
    """The connections on which a large value has arrived."""
    found, load = [], PostgresConnection.load

    def note(connection, result):
        rows = load(connection, result)
        if any(isinstance(value, bytes) and len(value) > LARGE_RESULT_BYTES for row in rows for value in row):
            found.append(connection)
        return rows

    monkeypatch.setattr(PostgresConnection, "load", note)
    return found


@pytest.mark.parametrize(
    "read",
    [
        lambda job: job.result(),
        lambda job: job.result(0),
        lambda job: asyncio.run(job.aresult()),
        lambda job: job.info().result.decode().strip('"'),
        lambda job: [*job.watch()][-1].result.decode().strip('"'),
    ],
    ids=["result", "result(0)", "aresult", "info", "watch"],
)
def test_a_large_result_arrives_on_a_connection_of_its_own(app, downloads, read):
    job = app.tasks["plain"].enqueue("large")
    app.drain()

    assert read(job) == read(app.job(job.id)) == LARGE
    assert [connection.is_closed for connection in downloads] == [True, True]


def test_waiting_callers_share_one_download_that_holds_up_no_other_result(app, downloads):
    large, small = app.tasks["plain"].enqueue("large"), app.tasks["plain"].using(delay=3600).enqueue("small")
    ledger, turn = app.broker.ledger, app.broker._engine._shared._lender.get().long_turn
    waiting = [ledger.watch(job.id, is_ours=True) for job in (large, large, large, small)]

    with turn:
        app.drain()
        small.cancel()
        assert waiting.pop().result(TIMEOUT).status == "cancelled"
        assert not any(each.done() for each in waiting)

    assert {each.result(TIMEOUT).result for each in waiting} == {f'"{LARGE}"'.encode()}
    assert [connection.is_closed for connection in downloads] == [True]


def test_a_large_result_uses_the_shared_connection_if_the_server_has_no_other(app, postgres_world):
    job = app.tasks["plain"].enqueue("large")
    app.drain()
    assert job.status() == "done"
    postgres_world.sql(f"ALTER DATABASE {postgres_world.database} CONNECTION LIMIT 1")

    assert job.result() == LARGE
