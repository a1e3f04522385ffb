"""`dibs_enqueue` in the caller's transaction and session, and the work of a bulk change."""

import math
from contextlib import closing

import psycopg
import pytest

from dibs import Dibs, Limit, Unique
from dibs.brokers.sql.gate import parked_claim, parking
from tests.brokers.postgres.conftest import heard_before_a_last_word
from tests.support.sql_calls import enqueue, read_job
from tests.support.waiting import receive, until

LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
MANY = "SELECT count(dibs.dibs_enqueue(%s, jsonb_build_object('number', n))) FROM generate_series(1, %s) AS n"
#: What this transaction has done so far: rows read, rows written, and locks held.
WORK = """
SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)), sum(n_tup_ins + n_tup_upd + n_tup_del),
       (SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND locktype <> 'relation')
FROM pg_stat_xact_user_tables
"""


def make_app(url):
    app = Dibs(url)
    app.task(name="plain")(lambda number: number)
    app.task(name="unique", unique=True)(lambda number: number)
    app.task(name="debounced", unique=Unique(debounce=60))(lambda number: number)
    app.task(name="ordered", limit=Limit("line", ordered=True), fair="number", tags="number")(lambda number: number)
    app.drain()
    return app


@pytest.fixture
def app(postgres_world):
    with closing(make_app(postgres_world.url)) as made:
        yield made


@pytest.fixture
def begin(app, postgres_world, request):
    """Open a transaction with a snapshot. A wait for a lock fails its statement."""

    def open_one(level="READ COMMITTED"):
        connection = psycopg.connect(postgres_world.url)
        request.addfinalizer(connection.close)
        connection.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
        connection.execute("SELECT set_config('lock_timeout', '5s', true)")
        return connection

    return open_one


def results(app):
    return sorted(int(outcome.result) for outcome in app.drain())


@pytest.mark.parametrize("task", ["plain", "unique"])
def test_a_job_commits_and_rolls_back_with_its_transaction(app, begin, task):
    kept, undone = begin(), begin()

    enqueue(undone, task, {"number": 1})
    enqueue(kept, task, {"number": 2})
    with kept.transaction(force_rollback=True):
        enqueue(kept, task, {"number": 3})
    assert results(app) == []
    undone.rollback()
    kept.commit()

    assert results(app) == [2]


def test_the_commit_wakes_the_workers_of_the_queue_unless_the_call_says_not_to(postgres_world, listener, begin):
    connection = begin()

    enqueue(connection, "plain", {"number": 1}, namespace="shop", queue="mail")
    enqueue(connection, "unique", {"number": 1})
    enqueue(connection, "plain", {"number": 1}, queue="silent", notify=False)
    assert "qshop.mail" not in heard_before_a_last_word(postgres_world, listener)
    connection.commit()

    assert heard_before_a_last_word(postgres_world, listener) == ["qshop.mail", "qdefault"]


@pytest.mark.parametrize("level", LEVELS)
def test_an_id_in_use_gives_null_even_if_it_is_newer_than_the_snapshot(app, begin, level):
    connection = begin(level)
    app.tasks["plain"].using(id="taken").enqueue(1)

    ids = [enqueue(connection, "plain", {"number": 2}, id=job_id) for job_id in ("taken", "free", "free")]
    connection.commit()

    assert ids == [None, "free", None]
    assert results(app) == [1, 2]


@pytest.mark.parametrize("level", LEVELS)
def test_the_id_of_a_merged_call_stays_in_use(app, begin, level):
    first, second = begin(), begin(level)
    for job_id in ("job", "merged"):
        enqueue(first, "unique", {"number": 1}, id=job_id)
    first.commit()
    assert results(app) == [1]

    assert enqueue(second, "unique", {"number": 2}, id="merged") is None

    second.commit()
    assert results(app) == []


@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize("calls", [30, 35])
def test_a_backlog_of_calls_is_merged_before_its_jobs_start(app, begin, monkeypatch, calls, is_strict):
    monkeypatch.setattr(parking, "MERGED_AT_ONCE", 10)
    monkeypatch.setattr(parked_claim, "_HOLD_MS", math.inf)
    connection = begin()
    for number in range(calls):
        enqueue(connection, "unique", {"number": number % 2})
    enqueue(connection, "unique", {"number": 2}, queue="other")
    connection.commit()
    consumer = app.broker.consume(["other", "default"], limit=10)
    if is_strict:
        consumer.use_strict_order()

    assert [each.message.queue for each in consumer.receive(10)] == ["other"]
    assert len(receive(consumer, 2, limit=10)) == 2

    assert connection.execute("SELECT count(*) FROM dibs.dibs_jobs").fetchone() == (3,)


@pytest.mark.parametrize(("hold_ms", "keys"), [(0, 2), (math.inf, 30)], ids=["too long", "no duplicates"])
def test_other_backlogs_hold_no_job_back(app, begin, monkeypatch, hold_ms, keys):
    monkeypatch.setattr(parking, "MERGED_AT_ONCE", 10)
    monkeypatch.setattr(parked_claim, "_HOLD_MS", hold_ms)
    connection = begin()
    for number in range(30):
        enqueue(connection, "unique", {"number": number % keys})
    connection.commit()

    assert len(app.broker.consume(["default"], limit=1).receive(1)) == 1


def test_a_worker_holds_back_while_another_merges_the_backlog(app, begin, monkeypatch):
    monkeypatch.setattr(parking, "MERGED_AT_ONCE", 10)
    monkeypatch.setattr(parked_claim, "_HOLD_MS", math.inf)
    app.tasks["unique"].enqueue(1)
    producer, merging = begin(), begin()
    for _ in range(11):
        enqueue(producer, "unique", {"number": 1})
    producer.commit()
    merging.execute("SELECT dibs.dibs_find_unmerged('default', 0, 10)")
    consumer = app.broker.consume(["default"], limit=1)

    assert consumer.receive(1) == []

    merging.rollback()
    assert len(receive(consumer, 1)) == 1
    assert producer.execute("SELECT count(*) FROM dibs.dibs_jobs").fetchone() == (1,)


def test_a_busy_worker_admits_the_rest_of_a_backlog_so_that_its_last_call_takes_its_turn(app, begin, monkeypatch):
    monkeypatch.setattr(parking, "MERGED_AT_ONCE", 10)
    app.task(name="fair", fair="tenant")(lambda tenant: tenant)
    app.drain()
    connection = begin()
    *_, small = [enqueue(connection, "fair", {"tenant": tenant}) for tenant in ["large"] * 60 + ["small"]]
    connection.commit()
    consumer = app.broker.consume(["default"], limit=3)
    consumer.run_in_background()

    receive(consumer, 1, limit=1)

    until(lambda: connection.execute("SELECT count(turn) FROM dibs.dibs_waiting").fetchone() == (60,))
    assert small in [each.message.id for each in receive(consumer, 2, limit=1)]


def test_serializable_transactions_with_one_key_neither_wait_nor_conflict(app, begin):
    connections = [begin("SERIALIZABLE") for _ in range(3)]

    for _ in range(2):
        for connection in connections:
            enqueue(connection, "unique", {"number": 1})
        app.drain()  # it stores the tasks' options again
    for connection in connections:
        connection.commit()

    assert results(app) == [1]


def test_both_functions_work_through_a_pooler_and_leave_no_setting(postgres_world, pgbouncer):
    url = postgres_world.url_for(port=pgbouncer.port)
    settings = "SELECT name, setting FROM pg_settings WHERE name NOT LIKE 'plpgsql.%'"
    with closing(make_app(url)) as app, psycopg.connect(url, autocommit=True, prepare_threshold=None) as connection:
        with connection.transaction():
            before = connection.execute(settings).fetchall()
            ids = [enqueue(connection, "unique", {"number": 7}) for _ in range(2)]
            assert read_job(connection, ids[0])[0] == "unfinished"
            assert connection.execute(settings).fetchall() == before

        assert results(app) == [7]
        assert [read_job(connection, job_id)[1] for job_id in ids] == [7, 7]


def test_the_settings_of_the_session_change_nothing(app, begin):
    connection = begin()
    connection.execute("SET standard_conforming_strings = off; SET search_path = ''; SET bytea_output = escape")
    connection.execute("SET client_encoding = latin1; SET array_nulls = off")

    job_id = enqueue(connection, "unique", {"number": "é\\"}, id="u0001\\é")
    connection.commit()
    app.tasks["unique"].enqueue("é\\")

    assert len(app.drain()) == 1
    assert app.job(job_id).result(0) == "é\\"


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize(("task", "reads", "writes"), [("plain", 1, 2), ("debounced", 1, 3), ("ordered", 3, 5)])
def test_each_row_of_a_bulk_change_costs_the_same_work_and_no_lock(begin, level, task, reads, writes):
    connection = begin(level)
    connection.execute(MANY, [task, 100])
    before = connection.execute(WORK).fetchone()

    connection.execute(MANY, [task, 1000])

    after = connection.execute(WORK).fetchone()
    assert [last - first for first, last in zip(before, after, strict=True)] == [1000 * reads, 1000 * writes, 0]
    assert connection.execute("SELECT count(DISTINCT xmin::text) FROM dibs.dibs_calls").fetchone() == (1,)
