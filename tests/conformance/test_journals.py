"""Journals: entries are stored in order and before what follows them, only by the holder, and go with their job."""

from contextlib import closing, suppress

import msgspec
import pytest
from msgspec.structs import replace

from dibs import Cancelled, Dead, Dibs, Done, Released, RetryIn, UnknownJob
from dibs.errors import ReceiptLost
from dibs.ledger.job_info import Note
from dibs.model.checkpoints import Saved, with_checkpoint
from dibs.model.headers import CHECKPOINT, JOURNAL
from dibs.model.message import now_ms
from dibs.model.selection import EVERY
from dibs.tools.move.mover import Mover
from tests.conformance.asking import a_run, life
from tests.conformance.saving import resumable, values
from tests.support.streams import Follower, Writer, count_entries, read
from tests.support.waiting import job, receive, until

SHARED = pytest.mark.parametrize("world", ["sqlite", "postgres", "rabbitmq"], indirect=True)


def done():
    return Done(b"null", run=a_run())


@pytest.fixture
def consumer(app):
    app.queue("a")
    with closing(app.broker.consume(["a"], limit=4)) as made:
        yield made


def start(app, consumer, make=job, **fields):
    app.broker.send([make("a", **{"id": "j", "enqueued": now_ms(), **fields})])
    return next_run(consumer)


def next_run(consumer):
    return Writer(consumer, *receive(consumer, 1))


def checkpoint(writer):
    """Return the note of a save."""
    header = Saved(values={"last": msgspec.Raw(b"1")}, count=1, written=writer.journal.lengths()).encode()
    writer.delivery = replace(writer.delivery, message=with_checkpoint(writer.delivery.message, header))
    return writer.delivery, Note(checkpoint=header)


def test_a_reader_sees_the_items_of_a_running_job_and_all_before_its_end(app, consumer):
    writer = start(app, consumer).write("a")
    reader = Follower(app.job("j"))
    reader.await_items("a")

    large = [str(number) * 300_000 for number in range(5)]
    consumer.note([writer.note("b"), writer.note(*large), writer.note("c")])
    writer.settle(done())

    assert reader.finish() == ["a", "b", *large, "c"]


@pytest.mark.parametrize("ending", ["retry", "release", "replay", "close"])
@pytest.mark.parametrize("words", ["", "X"])
def test_the_last_run_counts_however_the_one_before_has_ended(app, consumer, ending, words):
    first = start(app, consumer).write("a", "b")
    match ending:
        case "retry":
            first.settle(RetryIn(0.0, first.delivery.message.after_failure("boom"), a_run()))
        case "release":
            first.settle(Released())
        case "replay":
            first.settle(Dead("failed", "boom", run=a_run()))
            assert read(app.job("j")) == ["a", "b"]
            until(lambda: app.broker.replay("a") == 1)
            life(app.broker, "j", lambda info: info.status != "dead")
        case "close":
            consumer.close()
            consumer = app.broker.consume(["a"], limit=1)

    with closing(consumer):
        second = next_run(consumer)
        if words or JOURNAL in second.delivery.message.headers:  # as an executor does
            second.write(*words)
        second.settle(done())

    assert read(app.job("j")) == list(words)


def test_a_worker_can_run_one_delivery_again_after_the_death_of_its_executor(app, consumer):
    first = start(app, consumer).write("a").write("b")

    Writer(consumer, first.delivery).write("X").settle(done())

    assert read(app.job("j")) == ["X"]


def test_a_job_that_is_cancelled_between_its_runs_keeps_its_output(app, consumer):
    first = start(app, consumer).write("a")
    first.settle(RetryIn(0.0, first.delivery.message.after_failure("boom"), a_run()))

    next_run(consumer).settle(Cancelled())

    assert read(app.job("j")) == ["a"]


@pytest.mark.parametrize("saves_first", [False, True])
def test_the_next_run_continues_behind_its_checkpoint(app, consumer, saves_first):
    first = start(app, consumer, resumable)
    early = [(first.delivery, Note(checkpoint=first.delivery.message.headers[CHECKPOINT]))] * saves_first
    consumer.note([*early, first.note("a")])
    Follower(app.job("j")).await_items("a")
    consumer.note([first.note("b"), checkpoint(first), first.note("half")])
    first.settle(Released())

    second = next_run(consumer)
    second.write("c").settle(done())

    assert (values(second.delivery.message), read(app.job("j"))) == ({"last": 1}, ["a", "b", "c"])


def test_an_entry_that_is_stored_twice_counts_once(app, consumer, world):
    writer = start(app, consumer)
    notes = [writer.note("a"), writer.note("b")]

    consumer.note(notes)
    if world.name != "rabbitmq":  # there, only the ledger writer repeats them
        consumer.note(notes)
    writer.write("c").settle(done())

    assert read(app.job("j")) == ["a", "b", "c"]


@pytest.mark.parametrize("world", ["memory", "sqlite", "postgres"], indirect=True)
def test_a_run_that_no_longer_holds_its_job_stores_nothing(app, consumer):
    first = start(app, consumer).write("a")
    first.settle(Released())
    second = next_run(consumer).write("b")
    before = app.broker.ledger.journal("j")

    first.write("late")
    with suppress(ReceiptLost):
        first.settle(done())

    assert app.broker.ledger.journal("j") == before
    second.settle(done())
    assert read(app.job("j")) == ["b"]


@pytest.mark.parametrize("how", ["keep", "drop"])
def test_a_journal_is_deleted_with_its_job_and_a_new_job_with_the_id_has_none(app, consumer, how):
    writer = start(app, consumer, keep=0.001).write("a")
    Follower(app.job("j")).await_items("a")

    writer.settle(done() if how == "keep" else Dead("failed", "boom", run=a_run()))
    if how == "drop":
        until(lambda: app.broker.drop("a", EVERY) == 1)
    until(lambda: not consumer.receive(0) and not app.broker.ledger.journal_pages([("j", 0)]))

    assert count_entries(app) == 0
    start(app, consumer, enqueued=now_ms() + 1000).settle(done())
    assert read(app.job("j")) == []


@pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)
@pytest.mark.parametrize("namespace", ["", "other"])
def test_another_app_cannot_read_the_stream(world, namespace):
    with closing(Dibs(world.url, namespace="shop")) as shop, closing(Dibs(world.url, namespace=namespace)) as other:
        shop.queue("a")
        with closing(shop.broker.consume(["a"], limit=1)) as consumer:
            start(shop, consumer).write("a").settle(done())

        assert read(shop.job("j")) == ["a"]
        with pytest.raises(UnknownJob):
            read(other.job("j"))


@SHARED
@pytest.mark.parametrize("is_source", [True, False])
@pytest.mark.parametrize("is_dead", [True, False])
def test_a_move_carries_the_journal_and_the_ids_of_its_chunks(app, tmp_path, is_source, is_dead):
    large = [str(number) * 300_000 for number in range(4)]
    with closing(Dibs(f"sqlite:///{tmp_path}/other.db")) as other:
        source, target = (app, other) if is_source else (other, app)
        source.queue("a"), target.queue("a")
        with closing(source.broker.consume(["a"], limit=1)) as consumer:
            first = start(source, consumer, resumable).write(*large)
            consumer.note([checkpoint(first), first.note("half")])
            first.settle(Dead("failed", "boom", run=a_run()) if is_dead else Released())
        reader = Follower(source.job("j"))
        reader.await_items(*large, "half")
        until(lambda: sum(each.ready + each.dead for each in source.broker.queues(["a"])) == 1)

        Mover(source.broker, target.broker, types={}, on_doubt=print, on_progress=print).run(["a"])

        if is_dead:
            until(lambda: target.broker.replay("a") == 1)
        with closing(target.broker.consume(["a"], limit=1)) as consumer:
            next_run(consumer).write("end").settle(done())
        life(target.broker, "j", lambda info: info.status == "done")
        reader.job = target.job("j")
        reader.reconnect()
        assert (reader.finish(), reader.chunks[-1]) == ([*large, "end"], (4, ["end"]))
        until(lambda: count_entries(source) == 0)
