"""The bytes of the database hold nothing of a private job once it is over."""

import random
import sqlite3
import subprocess
from contextlib import closing

import pytest

from dibs import Dibs, Unique
from dibs.brokers.sql import rows
from dibs.brokers.sqlite.consumer import worker_session
from dibs.errors import StoreUnusable
from dibs.model.selection import EVERY
from dibs.outcome import Cancelled, Dead, Done, Released, RetryIn
from tests.conformance.asking import a_run
from tests.conformance.gated import Shop
from tests.conformance.saving import hand_over, long_work, save
from tests.support.waiting import job, receive, until
from tests.support.worlds_sqlite import SqliteWorld

SECRET = b"s3cr3t!!"


@pytest.fixture
def world(tmp_path):
    with closing(SqliteWorld(tmp_path)) as world:
        yield world


def copies(world):
    """Count the secrets in all files. Another process reads them: closing one here would drop SQLite's locks."""
    files = [path for path in world.path.parent.iterdir() if path.is_file()]
    return subprocess.check_output(["cat", *files]).count(SECRET)


@pytest.mark.parametrize(("count", "sizes"), [(1500, (5, 50, 60)), (100, (1, 800, 3000))])
def test_no_copy_stays_when_rows_move_between_pages(world, count, sizes):
    choose = random.Random(1).choice
    broker = world.open()
    broker.send(
        [
            job(
                "a", text * choose(sizes), is_private=text == SECRET, priority=choose(range(9)), keep=choose((0, 999))
            )
            for text in (choose((SECRET, b"harmless")) for _ in range(count))
        ]
    )
    consumer = broker.consume(["a"], limit=20)
    assert copies(world) > 0

    def outcome(message):
        retry = RetryIn(0.0, message.after_failure(message.body[:8].decode()), a_run())
        return choose((Done(run=a_run()), Done(b"1" * 600, run=a_run()), Cancelled(), retry))

    while held := consumer.receive(20):
        consumer.settle([(each, outcome(each.message)) for each in held])
    world.restart()

    assert copies(world) == 0


@pytest.mark.parametrize(
    "end", ["done", "worker stops", "cancel", "cancel, release", "cancel, stop", "purge", "drop"]
)
def test_the_wal_is_erased_while_the_file_stays_open(world, monkeypatch, end):
    monkeypatch.setattr(worker_session, "_ERASE_EVERY", 0.0)
    broker = world.open()
    broker.send([message := job("a", SECRET * 5000, is_private=True)])
    consumer = broker.consume(["a"], limit=1)
    monkeypatch.setattr(consumer._session._depths, "count", lambda _: None)  # its thread would be a reader in the way
    assert copies(world) > 0

    match end:
        case "cancel":
            broker.cancel([message.id])
        case "cancel, release" | "cancel, stop":
            (running,) = receive(consumer, 1)
            broker.cancel([message.id])
            if end == "cancel, release":
                consumer.settle([(running, Released())])
            consumer.close()
        case "purge":
            broker.purge("a", state="ready")
        case "drop":
            consumer.settle([(receive(consumer, 1)[0], Dead("failed", SECRET.decode()))])
            broker.drop("a", EVERY)
        case _:
            consumer.settle([(receive(consumer, 1)[0], Done(run=a_run()))])
            consumer.receive(0) if end == "done" else consumer.close()

    assert copies(world) == 0


def test_finished_jobs_are_pruned_while_a_repair_keeps_failing(world, monkeypatch):
    broker = world.open()
    broker.send([message := job("a", SECRET, keep=0.001)])
    consumer = broker.consume(["a"], limit=1)
    consumer.settle([(receive(consumer, 1)[0], Done(run=a_run()))])

    def fail(held):
        raise StoreUnusable("The disk is full.")

    def is_pruned():
        with pytest.raises(StoreUnusable):
            consumer.receive(1)
        return broker.ledger.job(message.id) is None

    monkeypatch.setattr(consumer._session, "repair", fail)

    until(is_pruned)
    assert broker.ledger.find([message.id]) == {}


@pytest.mark.parametrize("unique", ["key", Unique(by="key", debounce=0.001)], ids=["unique", "debounced"])
def test_checkpoints_stay_on_overflow_pages_and_are_erased(world, unique):
    def is_padded():
        with closing(sqlite3.connect(world.path)) as connection:
            return connection.execute("SELECT headers FROM dibs_jobs").fetchone()[0].startswith(rows.PADDING)

    with closing(Dibs(world.url)) as app, closing(Shop(app)) as shop:
        index = app.task(name="index", unique=unique, private=True)(long_work)
        job = index.enqueue(7)
        delivery = save(shop.consumer, shop.start(job), last=SECRET.decode())
        assert is_padded()
        assert copies(world) > 0
        hand_over(shop.consumer, delivery)
        assert is_padded()
        index.enqueue(7)
        assert is_padded()
        save(shop.consumer, shop.start(job), last=SECRET.decode())
        shop.end(job)
    world.restart()

    assert copies(world) == 0
