"""The cost, the storage, the wake-ups and the repairs of the gate on SQLite."""

import sqlite3
from contextlib import closing

import pytest

from dibs import Dibs, Done, Limit, Released
from dibs.brokers.sql.gate import choosing, parked_claim, parking
from dibs.system.polling import is_readable
from tests.conformance.gated import API, Shop, work
from tests.support.waiting import until


@pytest.fixture
def shop(tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app, closing(Shop(app)) as made:
        yield made


@pytest.fixture
def sql(shop):
    with closing(sqlite3.connect(shop.app.broker.location, isolation_level=None, timeout=60)) as connection:
        yield lambda *statement: connection.execute(*statement).fetchall()


def instructions(shop, key):
    """Count SQLite's work for enqueuing, merging, claiming and releasing a job."""
    steps = []
    connections = shop.consumer._connection, shop.app.broker._engine._open().commits._connection
    for connection in connections:
        connection.set_progress_handler(lambda: steps.append(1), 10)
    shop.both.enqueue(key, key)
    job = shop.both.enqueue(key, key)
    for outcome in (Released(), Done()):
        shop.start(job)
        shop.end(job, outcome)
    for connection in connections:
        connection.set_progress_handler(None, 0)
    return len(steps)


def test_waiting_jobs_do_not_slow_other_keys(shop):
    shop.start(shop.app.enqueue_many(shop.limited.prepare("hot") for _ in range(3))[0])
    before = min(instructions(shop, key) for key in range(4))

    shop.app.enqueue_many(shop.limited.prepare("hot") for _ in range(1000))
    shop.app.enqueue_many(shop.both.using(expires=7200).prepare(-key, "hot") for key in range(1, 500))
    shop.app.enqueue_many(shop.unique.using(delay=3600).prepare(key) for key in range(500))

    assert min(instructions(shop, key) for key in range(4)) < 1.5 * before


def test_a_claim_passes_a_bounded_number_of_jobs_and_drain_continues(shop, monkeypatch):
    monkeypatch.setattr(choosing, "_AT_ONCE", 3)
    shop.start(shop.app.enqueue_many(shop.limited.prepare("hot") for _ in range(40))[0])
    shop.limited.enqueue("other", 1)

    assert (shop.consumer.receive(1), shop.consumer.timeout()) == ([], 0)
    assert shop.app.drain() == [Done(b"1")]


def test_nothing_remains_of_a_key(shop, sql):
    task = shop.both.using(keep=0, tags={"n": 1})
    task.using(delay=3600).enqueue(1, 1).cancel()
    task.using(delay=3600).enqueue(2, 2)
    task.enqueue(3, 3)
    assert [shop.app.control.purge("default", state) for state in ("delayed", "ready")] == [1, 1]
    assert sql("SELECT * FROM dibs_waiting") == []
    shop.app.enqueue_many(task.prepare(4, "x" * 20_000) for _ in range(2))

    assert len(shop.app.drain()) == 1

    for table in ("dibs_jobs", "dibs_waiting", "dibs_tags", "dibs_bodies", "dibs_merges"):
        assert sql(f"SELECT count(*) FROM {table}") == [(0,)]


def test_the_digests_of_a_private_job_are_erased_with_its_arguments(shop, tmp_path):
    task = shop.app.task(name="secret", unique=True, limit=API.by("key"), private=True)(work)
    keys = task.prepare(7).message.headers["dibs-keys"]
    shop.start(running := task.enqueue(7))
    waiting, _ = task.enqueue(7), task.enqueue(7)
    assert shop.starts_nothing()

    waiting.cancel()
    shop.end(running)
    shop.close()
    shop.app.close()

    stored = b"".join(path.read_bytes() for path in tmp_path.glob("dibs.db*") if path.is_file())
    assert [text.encode() in stored for text in (running.id, keys["unique"], keys["by"])] == [True, False, False]


@pytest.mark.parametrize("change", ["end", "stop", "override"])
def test_room_for_a_key_wakes_the_worker_of_another_queue(shop, change):
    running, waiting = shop.limited.enqueue(7), shop.limited.using(queue="other").enqueue(7)
    shop.start(running)
    other = shop.consume("other")
    until(lambda: not other.receive(1) and not is_readable(other, 0))

    match change:
        case "end":
            shop.end(running)
        case "stop":
            shop.stop(shop.consumer)
        case _:
            shop.app.broker.gate.override("api", 2)

    assert not other._session._idle_workers.is_waiting(other._session._worker.slot)
    assert shop.start(waiting, on=other)


def test_the_last_holder_leaves_a_key_to_an_older_job_of_an_idle_worker_for_a_moment(shop, monkeypatch):
    monkeypatch.setattr(parked_claim, "_YIELD_MS", 3_600_000)
    running, _, newer = (shop.limited.using(queue=queue).enqueue(7) for queue in ("default", "other", "default"))
    shop.start(running)
    assert shop.consume("other").receive(1) == []

    shop.end(running)

    assert shop.starts_nothing()
    later = shop.consumer._jobs.now() + 3_600_000
    monkeypatch.setattr(type(shop.consumer._jobs), "now", lambda _: later)
    assert shop.start(newer)


def test_the_last_holder_also_leaves_a_key_to_a_job_in_a_joint_line(shop, monkeypatch):
    monkeypatch.setattr(parked_claim, "_YIELD_MS", 3_600_000)
    monkeypatch.setattr(parking, "_LONG_LINE", 1)
    task = shop.task("joint", limit=(Limit("wide", running=9), Limit("narrow", running=1)))
    running, older, _ = (task.using(queue=queue).enqueue(7) for queue in ("default", "other", "default"))
    shop.start(running)
    other = shop.consume("other", wide=9, narrow=1)
    until(lambda: not other.receive(1) and not is_readable(other, 0))

    shop.end(running)

    assert shop.starts_nothing()
    assert shop.start(older, on=other)


def test_stale_rows_take_no_call_and_start_no_other_job(shop, sql):
    shop.unique.enqueue(1)
    shop.unique.using(expires=0).enqueue(2)
    sql("DELETE FROM dibs_jobs")
    for key in (1, 2):
        shop.plain.using(delay=3600).enqueue(key)  # these get the same seq

    shop.start(shop.unique.enqueue(1))

    assert shop.starts_nothing()
    assert sql("SELECT * FROM dibs_waiting") == []


def test_the_gate_and_not_the_ledger_reports_the_age_of_parked_jobs(shop):
    shop.limited.using(delay=3600, queue="other").enqueue(7)
    job = shop.limited.enqueue(7)

    assert shop.app.broker.ledger.ready_since(["default", "other"]) == {}
    assert shop.app.broker.gate.report().ready_since == {"default": job.info().enqueued}
