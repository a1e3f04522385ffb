"""Reading RabbitMQ's ledger: readers that are killed, stopped or two, and streams that change under them."""

import asyncio
import contextlib
import os
import random
import signal
import sqlite3
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.brokers.rabbitmq.ledger import entries, ledger
from dibs.brokers.rabbitmq.ledger.entries import Dropped, Enqueued, Merged, Settled
from dibs.brokers.rabbitmq.ledger.index import index, merges
from dibs.brokers.rabbitmq.ledger.index.index import Index
from dibs.brokers.rabbitmq.ledger.reader import Batch, StreamReader
from dibs.errors import LedgerUnavailable
from dibs.ledger.job_info import JobSelection
from dibs.model.message import new_id, now_ms
from tests.support.histories import History
from tests.support.indexes import content
from tests.support.rabbit_node import Node
from tests.support.rabbitmq.ledgers import enqueue_entry, ids, ledger_of, open_at, write, writes
from tests.support.waiting import TIMEOUT, until
from tests.support.worlds_rabbitmq import RabbitWorld
from tests.support.worlds_sqlite import Process

MANY = 20_000
_HOUR = 3_600_000


@pytest.fixture
def world(rabbit_node: Node) -> Iterator[RabbitWorld]:
    """A namespace of its own."""
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


def index_of(broker: Broker) -> Path:
    """Return where a broker's index is."""
    return ledger_of(broker)._follower().path


def place(path: Path) -> int:
    """Return how far an index is; 0 before it is one."""
    try:
        connection = sqlite3.connect(f"file:{path}?mode=ro", uri=True)
        try:
            return int(connection.execute("SELECT next FROM dibs_index").fetchone()[0])
        finally:
            connection.close()
    except sqlite3.Error, TypeError:
        return 0


def test_the_few_jobs_of_a_task_are_found_without_reading_all_others(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    broker.ledger.refresh()
    rare = Enqueued(new_id(), "a", "rare", now_ms(), None, None, 4, 86_400_000, False, b"{}")
    write(world, [rare, *(enqueue_entry() for _ in range(3000))], at_a_time=500)
    monkeypatch.setattr(ledger, "_BUDGET", 0.0)  # of others it would see a few

    found, none, cut, unknown = (
        broker.ledger.jobs(selection, limit=5)
        for selection in (
            JobSelection(task="rare"),
            JobSelection(task="nobody"),
            JobSelection(since=now_ms() + _HOUR),
            JobSelection(queue="nobody"),
        )
    )

    assert ([job.id for job in found.jobs], found.is_cut) == ([rare.id], False)
    assert (none.jobs, none.is_cut) == ([], False)
    assert (cut.jobs, cut.is_cut) == ([], True)
    assert (unknown.jobs, unknown.is_cut) == ([], False)


@pytest.mark.parametrize(
    "is_found",
    [
        pytest.param(lambda ledger, call: ledger.job(call) is not None, id="job"),
        pytest.param(lambda ledger, call: call in ledger.find([call]), id="find"),
        pytest.param(
            lambda ledger, call: ledger.watch(call, is_ours=True).result(TIMEOUT).result == b"7", id="result"
        ),
    ],
)
def test_a_call_that_is_merged_during_its_lookup_is_found(world, monkeypatch, is_found):
    reader, resolve = world.open().ledger, merges.resolve
    reader.refresh()
    job, call, at = enqueue_entry(), replace(enqueue_entry(), id="call"), now_ms()
    done = Settled(job.id, "a", "t", at, "done", at, "host:1", 1, 0, _HOUR, False, at, at, b"7")
    write(world, [job, call])

    def resolve_and_merge(connection, asked):
        monkeypatch.setattr(merges, "resolve", resolve)
        found = resolve(connection, asked)
        write(world, [Merged(call.id, job.id, at, None, 4, None), Dropped([call.id], "a", at), done])
        until(lambda: reader.endings([job.id]))
        return found

    monkeypatch.setattr(merges, "resolve", resolve_and_merge)

    assert is_found(reader, call.id)
    assert reader.job(call.id).id == job.id


@pytest.mark.timeout(300)  # each kill waits for a new process
def test_a_reader_that_is_killed_twenty_times_comes_to_the_truth(world: RabbitWorld, tmp_path: Path) -> None:
    history = History(7, jobs=200, steps=MANY, begun=now_ms() - 10 * _HOUR)
    world.open().ledger.refresh()
    write(world, history.entries)
    url = f"{world.url}?index={tmp_path}/killed.db"
    script = f"connect({url!r}, namespace={world.namespace!r}).ledger.refresh()\nsay('done')\n"
    killed_at = sorted(random.Random(7).sample(range(1, len(history.entries)), 20))
    kills = 0

    for offset in killed_at:
        with Process(world.url, script) as reader:
            until(lambda offset=offset: place(tmp_path / "killed.db") >= offset)  # type: ignore[misc]
            os.kill(reader.pid, signal.SIGKILL)
            kills += 1

    assert kills == 20
    with Process(world.url, script) as reader:
        assert reader.heard() == "done"
    straight = Index(tmp_path / "straight.db", "s")
    straight.apply([(0, entries.encode(history.entries))])
    straight.close()
    assert content(tmp_path / "killed.db") == content(tmp_path / "straight.db")


def test_two_readers_of_one_index_both_see_everything_and_one_writes(world: RabbitWorld) -> None:
    first, second = world.open(), world.open()
    job = enqueue_entry()
    first.ledger.refresh()

    write(world, [job])

    assert ids(second) == ids(first) == {job.id}
    assert writes(first)
    assert not writes(second)
    assert index_of(first) == index_of(second)


def test_the_other_reader_takes_over_when_the_first_one_goes(world: RabbitWorld) -> None:
    first, second = world.open(), world.open()
    before, after = enqueue_entry(), enqueue_entry()
    first.ledger.refresh()
    write(world, [before])
    assert ids(second) == {before.id}

    first.close()
    write(world, [after])

    assert ids(second) == {before.id, after.id}
    assert writes(second)


@pytest.mark.parametrize("is_writing", [False, True], ids=["idle", "in the middle of writing"])
def test_a_reader_that_is_stopped_holds_up_no_other_and_harms_nothing_when_it_goes_on(
    world: RabbitWorld, is_writing: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dibs.brokers.rabbitmq.ledger.index.follower._DEAD_AFTER", 0.2)
    monkeypatch.setattr("dibs.brokers.rabbitmq.ledger.index.index_file._BUSY", 0.2)
    mine = world.open()
    # The reader's own thread replaces its index when it wakes, so the lock is held by another connection.
    begin = (
        "import sqlite3\n"
        "path = b.ledger._follower()._index._connection.execute('PRAGMA database_list').fetchone()[2]\n"
        "writer = sqlite3.connect(path, timeout=60)\n"
        "writer.execute('BEGIN IMMEDIATE')\n"
    ) * is_writing
    end = "writer.execute('COMMIT')\nwriter.close()\n" * is_writing
    script = (
        f"from dibs.ledger.job_info import JobSelection\n"
        f"b = connect({world.url!r}, namespace={world.namespace!r})\n"
        f"b.ledger.refresh()\n{begin}say('read')\nsys.stdin.readline()\n{end}"
        "while True:\n"
        "    say(len(b.ledger.jobs(JobSelection(), limit=100).jobs))\n"
        "    sys.stdin.readline()\n"
    )
    with Process(world.url, script) as other:
        assert other.heard() == "read"
        os.kill(other.pid, signal.SIGSTOP)
        job = enqueue_entry()
        write(world, [job])

        assert ids(mine) == {job.id}
        assert writes(mine)

        os.kill(other.pid, signal.SIGCONT)
        other.tell("\n")
        assert other.heard() == "1"
        write(world, [enqueue_entry()])
        other.tell("\n")
        assert other.heard() == "2"
    assert len(ids(mine)) == 2


def test_a_stream_that_is_made_anew_is_read_from_its_beginning(world: RabbitWorld) -> None:
    broker = world.open()
    broker.ledger.refresh()
    write(world, [enqueue_entry() for _ in range(5)])
    assert len(ids(broker)) == 5
    with world.channel() as channel:
        channel.queue_delete(world.stored("dibs.ledger"))
    until(lambda: ids(broker) == set())  # the server may confirm the deletion before it cancels the readers
    job = enqueue_entry()

    write(world, [job])

    assert ids(broker) == {job.id}


def test_a_stream_that_was_made_anew_meanwhile_is_told_by_what_stands_in_it(world: RabbitWorld) -> None:
    broker = world.open()
    broker.ledger.refresh()
    write(world, [enqueue_entry() for _ in range(5)])
    assert len(ids(broker)) == 5
    broker.close()
    with world.channel() as channel:
        channel.queue_delete(world.stored("dibs.ledger"))
    again = world.open()
    others = [enqueue_entry() for _ in range(7)]
    with world.channel() as channel:
        arguments = {"x-queue-type": "stream"}
        channel.queue_declare(world.stored("dibs.ledger"), durable=True, arguments=arguments)
        channel.queue_bind(world.stored("dibs.ledger"), world.stored("dibs.ledger"))
    write(world, others)

    assert ids(again) == {job.id for job in others}


def test_what_the_server_deleted_before_it_was_read_is_told(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture
) -> None:
    with world.channel() as channel:
        arguments = {
            "x-queue-type": "stream",
            "x-max-length-bytes": 100_000,
            "x-stream-max-segment-size-bytes": 50_000,
        }
        name = world.stored("dibs.ledger")
        channel.exchange_declare(name, "fanout", durable=True)
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind(name, name)
    broker = world.open()
    write(world, [enqueue_entry()])
    broker.ledger.refresh()
    broker.close()
    for _ in range(10):
        write(world, [enqueue_entry(body=b"x" * 500) for _ in range(100)])
    last = enqueue_entry()
    write(world, [last])

    again = world.open()

    assert last.id in ids(again)
    assert ledger_of(again).missed > 100
    assert "were read, so some job history is missing" in caplog.text


def test_a_forked_child_reads_by_a_connection_of_its_own(world: RabbitWorld) -> None:
    script = (
        f"from dibs.ledger.job_info import JobSelection\n"
        f"b = connect({world.url!r}, namespace={world.namespace!r})\n"
        "count = lambda: len(b.ledger.jobs(JobSelection(), limit=100).jobs)\n"
        "say(count())\n"
        "sys.stdin.readline()\n"
        "if os.fork() == 0:\n"
        "    say(count())\n"
        "    os._exit(0)\n"
        "os.wait()\n"
        "say(count())\n"
        "sys.stdin.readline()\n"
        "say(count())\n"
    )
    world.open().ledger.refresh()
    with Process(world.url, script) as process:
        assert process.heard() == "0"
        write(world, [enqueue_entry()])
        process.tell("\n")
        assert (process.heard(), process.heard()) == ("1", "1")
        write(world, [enqueue_entry()])
        process.tell("\n")
        assert process.heard() == "2"


def test_a_fork_waits_for_a_thread_that_reads_the_index(world: RabbitWorld) -> None:
    script = (
        "import threading\n"
        f"b = connect({world.url!r}, namespace={world.namespace!r})\n"
        "follower = b.ledger._follower()\n"
        "follower.refresh()\n"
        "began, ended = threading.Event(), threading.Event()\n"
        "question = lambda _: (began.set(), time.sleep(0.5), ended.set())\n"
        "threading.Thread(target=follower.ask, args=[question]).start()\n"
        "began.wait()\n"
        "if os.fork() == 0:\n"
        "    say(ended.is_set())\n"
        "    os._exit(0)\n"
        "os.wait()\n"
    )
    with Process(world.url, script) as process:
        assert process.heard() == "True"


def test_progress_is_told_up_to_the_end(world: RabbitWorld) -> None:
    broker = world.open()
    broker.ledger.refresh()
    write(world, [enqueue_entry() for _ in range(3000)])
    broker.close()
    Path(index_of(world.open())).unlink()
    told: list[tuple[int, int]] = []

    ledger = world.open().ledger
    ledger.on_progress = lambda done, total: told.append((done, total))
    ledger.refresh()

    assert told[-1] == (3000, 3000)
    assert told == sorted(told)


def test_who_may_not_read_the_ledger_is_told_so_and_can_do_all_else(world: RabbitWorld, rabbit_node: Node) -> None:
    world.open().ledger.refresh()
    prefix = world.namespace
    with rabbit_node.user(
        "deaf", configure=".*", write=".*", read=rf"^{prefix}\.(a|dibs|dibs\.(delay|control).*)$"
    ) as url:
        broker = open_at(world, url)

        with pytest.raises(LedgerUnavailable, match="does not let this user read the ledger"):
            broker.ledger.refresh()
        with pytest.raises(LedgerUnavailable, match="Grant the read permission"):
            broker.ledger.job(new_id())
        broker.queues()
        broker.close()


def test_without_a_ledger_there_is_none_to_ask(world: RabbitWorld) -> None:
    with pytest.raises(LedgerUnavailable, match="ledger=off"):
        _ = open_at(world, f"{world.url}?ledger=off").ledger


def test_an_index_that_can_not_be_written_is_told_with_its_place(world: RabbitWorld, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    broker = open_at(world, f"{world.url}?index={tmp_path}/file/index.db")

    with pytest.raises(LedgerUnavailable, match=r"file/index\.db can't be written"):
        broker.ledger.refresh()


def test_the_index_is_its_leaders_alone_and_its_name_tells_no_password(world: RabbitWorld) -> None:
    broker = world.open()

    broker.ledger.refresh()

    path = index_of(broker)
    assert {each.stat().st_mode & 0o777 for each in path.parent.glob(f"{path.name}*")} == {0o600}
    assert path.parent == Path(os.environ["XDG_CACHE_HOME"]) / "dibs"
    assert "127.0.0.1" in path.name
    assert "guest" not in path.name


def test_what_was_kept_for_long_enough_is_forgotten_though_nothing_more_is_recorded(world, monkeypatch):
    broker = world.open()
    broker.ledger.refresh()
    job, at = enqueue_entry(), now_ms()
    write(world, [job, Settled(job.id, "a", "t", at, "done", at, "host:1", 1, 0, _HOUR, False, at, at)])
    assert ids(broker) == {job.id}

    monkeypatch.setattr(index, "now_ms", lambda: at + 2 * _HOUR)

    assert not ids(broker)
    assert broker.ledger.job(job.id) is None


def test_an_index_that_is_damaged_under_its_reader_is_made_anew(world: RabbitWorld) -> None:
    broker = world.open()
    broker.ledger.refresh()
    job, other = enqueue_entry(), enqueue_entry()
    write(world, [job])
    assert ids(broker) == {job.id}
    broker.close()
    path = index_of(world.open())
    path.write_bytes(path.read_bytes()[:4096] + random.Random(1).randbytes(path.stat().st_size - 4096))

    again = world.open()
    write(world, [other])

    assert ids(again) == {job.id, other.id}


def test_an_index_that_is_found_damaged_only_when_it_is_asked_is_made_anew(world: RabbitWorld) -> None:
    wanted = [enqueue_entry(body=b"x" * 900) for _ in range(300)]
    broker = world.open()
    broker.ledger.refresh()
    write(world, wanted)
    broker.ledger.refresh()
    broker.close()
    path = index_of(world.open())
    damaged = bytearray(path.read_bytes())
    damaged[-60_000:] = random.Random(1).randbytes(60_000)  # not what a writer looks at first
    path.write_bytes(damaged)

    assert ids(world.open()) == {job.id for job in wanted}


def test_what_the_reader_of_a_damaged_index_still_brings_is_not_for_the_new_one(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = world.open()
    first.ledger.refresh()
    first.close()
    wanted = [enqueue_entry() for _ in range(5)]
    write(world, wanted)
    brought: list[Callable[[Batch], None]] = []
    open_reader = StreamReader.open

    async def opened(*given: Any, on_batch: Callable[[Batch], None], **more: Any) -> StreamReader:
        if not isinstance(on_batch, partial):  # it only finds the stream's end
            return await open_reader(*given, on_batch=on_batch, **more)
        if brought:
            brought[0]([(4, entries.encode(wanted[4:]))])
            await asyncio.sleep(0.1)  # so long what comes is gathered
        brought.append(on_batch)
        return await open_reader(*given, on_batch=on_batch, **more)

    monkeypatch.setattr(StreamReader, "open", opened)
    broker = world.open()
    assert len(ids(broker)) == 5

    follower = ledger_of(broker)._follower()
    follower._link.run(partial(follower._replace, "damaged"), TIMEOUT, "testing")

    assert ids(broker) == {job.id for job in wanted}
    assert len(brought) == 2


def test_an_index_that_is_removed_under_its_reader_is_made_anew(world: RabbitWorld) -> None:
    job = enqueue_entry()
    broker = world.open()
    broker.ledger.refresh()
    write(world, [job])
    assert ids(broker) == {job.id}

    index_of(broker).unlink()

    assert ids(broker) == {job.id}


def test_a_database_that_is_no_index_is_refused_and_not_made_one(world: RabbitWorld, tmp_path: Path) -> None:
    path = tmp_path / "other.db"
    with contextlib.closing(sqlite3.connect(path)) as other:
        other.execute("CREATE TABLE precious (thing)")
    before = path.read_bytes()

    with pytest.raises(LedgerUnavailable, match="is another database"):
        open_at(world, f"{world.url}?index={path}").ledger.refresh()

    assert path.read_bytes() == before
