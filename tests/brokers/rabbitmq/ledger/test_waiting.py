"""Waiting for jobs on RabbitMQ: told by the reply queue, or found in the stream, whatever happened before."""

import asyncio
import errno
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import closing

import pytest

from dibs.brokers import connect
from dibs.brokers.contract import Broker
from dibs.brokers.rabbitmq.broker import RabbitBroker
from dibs.brokers.rabbitmq.ledger import replies, results
from dibs.brokers.rabbitmq.ledger.ledger import RabbitLedger, _EndLookup
from dibs.brokers.rabbitmq.ledger.replies import Replies, made_at
from dibs.brokers.rabbitmq.queues.batch import PublishBatch
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.errors import DibsError, LedgerUnavailable
from dibs.ledger.job_info import Ending
from dibs.model.message import new_id, now_ms
from dibs.model.selection import Selection
from dibs.outcome import Dead, Done, RetryIn
from tests.conformance.asking import a_run
from tests.support.rabbit_node import Node
from tests.support.waiting import TIMEOUT, job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld
from tests.support.worlds_sqlite import Process


@pytest.fixture
def world(rabbit_node: Node) -> Iterator[RabbitWorld]:
    """A namespace of its own."""
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


def ledger_of(broker: Broker) -> RabbitLedger:
    """Return the broker's ledger, which is RabbitMQ's."""
    assert isinstance(broker.ledger, RabbitLedger)
    return broker.ledger


def replies_of(broker: Broker) -> Replies:
    """Return the broker's reply queue, made by now: it is told of all that is enqueued from this ms on."""
    assert isinstance(broker, RabbitBroker)
    made = ledger_of(broker)._replies()
    until(lambda: broker.reply_queue is not None and made._channel is not None)
    until(lambda: made._since is not None and made._since < now_ms())
    return made


def finish(world: RabbitWorld, count: int = 1, outcome: Done | Dead | None = None) -> None:
    """Receive so many jobs as another process does, and settle them."""
    worker = world.open()
    consumer = worker.consume(["a"], limit=count)
    got = receive(consumer, count)
    assert len(got) == count
    consumer.settle([(each, outcome or Done(each.message.body, run=a_run())) for each in got])
    consumer.close()


def result(future: Future[Ending | None]) -> bytes | None:
    """Return what a job that is done returned."""
    ending = future.result(TIMEOUT)
    assert ending is not None
    assert ending.status == "done"
    return ending.result


def has_index(broker: Broker) -> bool:
    """Tell whether an index was made for this broker."""
    return ledger_of(broker)._opened.get().follower is not None


def test_a_thousand_who_wait_cost_one_queue_and_one_connection(world: RabbitWorld, rabbit_node: Node) -> None:
    others = set(threading.enumerate())
    broker = world.open()
    assert isinstance(broker, RabbitBroker)
    replies_of(broker)
    messages = [job("a", b"%d" % number) for number in range(1000)]
    broker.send(messages)

    futures = [broker.ledger.watch(message.id, is_ours=True) for message in messages]

    listed = rabbit_node.ctl("list_queues", "name", "consumers").splitlines()
    assert [line.split() for line in listed if line.startswith(world.stored("dibs.reply"))] == [
        [broker.reply_queue, "1"]
    ]
    assert sum(thread.name == "dibs-rabbitmq-replies" for thread in set(threading.enumerate()) - others) == 1
    finish(world, 1000)
    assert [result(future) for future in futures] == [message.body for message in messages]
    assert not has_index(broker)
    assert replies_of(broker)._watcher._live is None


def test_a_job_that_ended_before_anybody_waited_is_found_in_the_stream_without_an_index(world: RabbitWorld) -> None:
    broker = world.open()
    over, going_on = job("a", b"1"), job("a", b"2")
    broker.send([over])
    finish(world)
    broker.send([going_on])

    futures = [broker.ledger.watch(message.id, is_ours=True) for message in (over, going_on)]

    assert result(futures[0]) == b"1"
    finish(world)
    assert result(futures[1]) == b"2"
    assert not has_index(broker)


@pytest.mark.parametrize(("room", "searches"), [(1_000_000, 1), (0, 10)])
def test_a_loop_over_finished_jobs_shares_its_searches(world, monkeypatch, room, searches):
    broker = world.open()
    messages = [job("a", b"%d" % number) for number in range(10)]
    broker.send(messages)
    finish(world, 10)
    search, rounds = results.ResultWatcher._search_stream, []
    monkeypatch.setattr(results.ResultWatcher, "_search_stream", lambda *each: rounds.append(each) or search(*each))
    monkeypatch.setattr(results, "_PASSED_BYTES", room)

    found = [result(broker.ledger.watch(message.id, is_ours=True)) for message in messages]

    assert found == [message.body for message in messages]
    assert len(rounds) == searches


def test_what_was_told_before_anybody_asked_is_remembered(world: RabbitWorld) -> None:
    broker = world.open()
    made = replies_of(broker)
    message = job("a", b"1")
    broker.send([message])
    finish(world)
    until(lambda: message.id in made._remembered)

    assert result(broker.ledger.watch(message.id, is_ours=True)) == b"1"
    assert made._watcher._live is None


def test_of_what_was_forgotten_the_stream_is_asked(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replies, "_REMEMBERED", 2)
    broker = world.open()
    made = replies_of(broker)
    messages = [job("a", b"%d" % number) for number in range(5)]
    broker.send(messages)
    finish(world, 5)
    until(lambda: len(made._remembered) == 2)

    futures = [broker.ledger.watch(message.id, is_ours=True) for message in messages]

    assert [result(future) for future in futures] == [message.body for message in messages]


def test_what_ends_while_the_connection_is_gone_is_found_when_it_is_back(world: RabbitWorld) -> None:
    broker = world.open()
    made = replies_of(broker)
    messages = [job("a", b"%d" % number) for number in range(3)]
    broker.send(messages)
    futures = [broker.ledger.watch(message.id, is_ours=True) for message in messages[:2]]
    connection = made._link._connection
    assert connection is not None
    is_cut, held = threading.Event(), threading.Event()

    def cut() -> None:
        connection.abort()
        is_cut.set()
        held.wait(TIMEOUT)  # so that it does not come back before the jobs are over

    made._link.post(cut)
    assert is_cut.wait(TIMEOUT)
    finish(world, 3)
    held.set()

    assert [result(future) for future in futures] == [b"0", b"1"]
    assert result(broker.ledger.watch(messages[2].id, is_ours=True)) == b"2"
    replies_of(broker)
    after = job("a", b"after")
    broker.send([after])
    future = broker.ledger.watch(after.id, is_ours=True)
    finish(world)
    assert result(future) == b"after"


def test_a_job_that_ends_while_there_is_no_reply_queue_is_found_in_the_stream(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    made = replies_of(broker)

    async def never(*_: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(replies, "_declare", never)  # the connection is back, and the queue is not
    reconnect(made)
    monkeypatch.setattr(replies, "_REMEMBERED", 0)
    messages = [job("a", b"%d" % number) for number in range(2)]
    broker.send(messages)
    finish(world, 2)

    for message in messages:
        assert result(broker.ledger.watch(message.id, is_ours=True)) == message.body


def test_a_rare_heartbeat_makes_a_connection_count_as_lost_for_longer(world: RabbitWorld) -> None:
    broker = connect(f"{world.url}?heartbeat=100", namespace=world.namespace)
    with closing(broker):
        made = replies_of(broker)

        made._link.post(made.on_lost, ConnectionResetError())

        until(lambda: made._channel is None)
        assert made._lost_at <= now_ms() - 300_000


def test_a_reply_queue_that_a_lost_connection_still_has_is_replaced(world: RabbitWorld) -> None:
    broker = world.open()
    made = replies_of(broker)
    with world.channel() as other:
        made._queue = taken = world.stored("dibs.reply.taken")
        other.queue_declare(taken, exclusive=True)
        reconnect(made)
        replies_of(broker)
        message = job("a", b"1")
        broker.send([message])
        future = broker.ledger.watch(message.id, is_ours=True)
        finish(world)

        assert result(future) == b"1"
        assert broker.ledger.workers() == []
        assert made._queue != taken


def test_a_job_that_ends_while_it_is_replayed_is_over(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()
    message = job("a", b"1")
    broker.send([message])
    finish(world, outcome=Dead("failed", "boom", run=a_run()))
    until(lambda: len(broker.dead("a", limit=1)) == 1)
    publish = RabbitProducer.publish

    def hand_over_to_the_quick(publisher: RabbitProducer, batch: PublishBatch, timeout: float) -> None:
        publish(publisher, batch, timeout)
        finish(world)

    monkeypatch.setattr(RabbitProducer, "publish", hand_over_to_the_quick)
    broker.replay("a")
    monkeypatch.undo()

    def status() -> str | None:
        return None if (info := broker.ledger.job(message.id)) is None else info.status

    until(lambda: status() == "done")
    assert result(world.open().ledger.watch(message.id, is_ours=False)) == b"1"
    assert result(world.open().ledger.watch(message.id, is_ours=True)) == b"1"


def test_who_waits_by_the_stream_is_told_though_it_was_deleted_meanwhile(world: RabbitWorld) -> None:
    broker = world.open()
    message = job("a", b"1")
    broker.send([message])
    made = ledger_of(broker)._replies()  # behind it: it is not told of this job
    future = broker.ledger.watch(message.id, is_ours=True)
    until(lambda: made._watcher._live is not None and made._watcher._round is None)

    with world.channel() as channel:
        channel.queue_delete(world.stored("dibs.ledger"))
    finish(world)

    assert result(future) == b"1"


def test_a_job_with_an_id_of_the_caller_that_is_over_and_forgotten_is_told_so(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a", id="order-1", keep=0.0)])
    finish(world)
    until(lambda: broker.ledger.job("order-1") is None)

    ending = broker.ledger.watch("order-1", is_ours=True).result(TIMEOUT)

    assert ending == Ending(status="forgotten")


def test_a_forked_child_that_waited_before_it_enqueued_is_told(world: RabbitWorld) -> None:
    script = f"""
from tests.conformance.asking import a_run
b = connect({world.url!r}, namespace={world.namespace!r})
b.send([job("a")])
if os.fork():
    os.wait()
    os._exit(0)
b.ledger.workers()
message = job("a", b"1")
b.send([message])
future = b.ledger.watch(message.id, is_ours=True)
consumer = b.consume(["a"], limit=2)
consumer.settle([(each, Done(b"1", run=a_run())) for each in receive(consumer, 2)])
say(future.result({TIMEOUT}).result)
os._exit(0)
"""
    with Process(world.url, script) as process:
        assert process.heard() == "b'1'"


def reconnect(made: Replies) -> None:
    """Cut the connection, and wait for the next one."""
    connection = made._link._connection
    assert connection is not None
    made._link.post(connection.abort)
    until(lambda: made._link._connection not in {None, connection})


def test_a_job_that_is_tried_again_is_not_over_for_who_is_told_by_the_reply_queue(world: RabbitWorld) -> None:
    broker = world.open()
    replies_of(broker)
    sent = job("a")
    broker.send([sent])
    future = ledger_of(broker).watch(sent.id, is_ours=True)
    consumer = world.open().consume(["a"], limit=1)
    (first,) = receive(consumer, 1)

    consumer.settle([(first, RetryIn(0.0, first.message.after_failure("boom"), a_run()))])
    (again,) = receive(consumer, 1)
    consumer.settle([(again, Done(b"2", run=a_run()))])

    assert result(future) == b"2"


def test_who_asks_for_a_job_that_was_replayed_is_told_of_its_new_end(world: RabbitWorld) -> None:
    broker = world.open()
    replies_of(broker)
    message = job("a", b"1")
    broker.send([message])
    finish(world, outcome=Dead("failed", "boom", run=a_run()))
    until(lambda: len(broker.dead("a", limit=1)) == 1)
    dead = broker.ledger.watch(message.id, is_ours=True).result(TIMEOUT)
    assert dead is not None
    assert (dead.status, dead.error) == ("dead", "boom")
    broker.replay("a", Selection(ids=frozenset({message.id})))
    until(lambda: (info := broker.ledger.job(message.id)) is not None and info.status == "ready")

    future = broker.ledger.watch(message.id, is_ours=True)
    finish(world)

    assert result(future) == b"1"


@pytest.mark.parametrize("is_early", [False, True], ids=["enqueued before", "handed over behind"])
def test_jobs_with_ids_of_the_caller_are_waited_for_too(world: RabbitWorld, is_early: bool) -> None:
    broker = world.open()
    if is_early:
        replies_of(broker)
    over, going_on = job("a", b"1", id="order-1"), job("a", b"2", id="order-2")
    broker.send([over])
    finish(world)
    broker.send([going_on])

    futures = [broker.ledger.watch(message.id, is_ours=True) for message in (over, going_on)]

    assert result(futures[0]) == b"1"
    finish(world)
    assert result(futures[1]) == b"2"


def test_who_may_not_make_a_queue_finds_the_ends_in_the_stream(world: RabbitWorld, rabbit_node: Node) -> None:
    owner = world.open()
    message = job("a", b"1")
    owner.send([message])
    with rabbit_node.user("poor", configure="^$", write=".*", read=".*") as url:
        broker = connect(url, namespace=world.namespace, may_declare=False)
        broker.send([job("a", b"2", id=(second := new_id()))])

        futures = [broker.ledger.watch(job_id, is_ours=True) for job_id in (message.id, second)]
        finish(world, 2)

        assert [result(future) for future in futures] == [b"1", b"2"]
        with pytest.raises(DibsError):
            broker.ledger.workers()
        broker.close()


def test_who_may_neither_make_a_queue_nor_read_the_stream_is_told_that_instead_of_waiting(
    world: RabbitWorld, rabbit_node: Node
) -> None:
    owner = world.open()
    owner.send([job("a", b"0")])
    finish(world)
    with rabbit_node.user("poorest", configure="^$", write=".*", read="^$") as url:
        broker = connect(url, namespace=world.namespace, may_declare=False)
        message = job("a", b"1")
        broker.send([message])

        with pytest.raises(LedgerUnavailable, match="does not let this user read the ledger"):
            broker.ledger.watch(message.id, is_ours=True).result(TIMEOUT)

        broker.close()


def test_a_producer_waits_with_the_rights_that_the_guide_names(world: RabbitWorld, rabbit_node: Node) -> None:
    owner = world.open()
    owner.send([job("a", b"0")])
    finish(world)
    dibs = world.stored("dibs").replace(".", r"\.")
    with rabbit_node.user(
        "waiter",
        configure=rf"^{dibs}\.reply.*$",
        write=rf"^{dibs}(\.ledger|\.delay\..*|\.reply.*)?$",
        read=rf"^{dibs}\.(ledger|reply.*)$",
    ) as url:
        broker = connect(url, namespace=world.namespace, may_declare=False)
        early, late = job("a", b"1"), job("a", b"2")
        broker.send([early])
        finish(world)

        first = broker.ledger.watch(early.id, is_ours=True)

        assert result(first) == b"1"
        replies_of(broker)
        broker.send([late])
        second = broker.ledger.watch(late.id, is_ours=True)
        finish(world)
        assert result(second) == b"2"
        broker.close()


def test_many_unknown_jobs_of_others_are_asked_for_together(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    broker.ledger.refresh()
    asked: list[int] = []
    tell = RabbitLedger._tell

    def counted(self: RabbitLedger, questions: list[object]) -> object:
        asked.append(len(questions))
        return tell(self, questions)  # type: ignore[arg-type]  # as they are

    monkeypatch.setattr(RabbitLedger, "_tell", counted)

    futures = [broker.ledger.watch(f"unknown-{number}", is_ours=False) for number in range(500)]

    assert [future.result(TIMEOUT) for future in futures] == [None] * 500
    assert len(asked) < 100


def fail(*_: object) -> None:
    """Do as the system does to a process that has all that it may have."""
    raise OSError(errno.EMFILE, "Too many open files")


@pytest.mark.parametrize(("owner", "name"), [(RabbitLedger, "_follower"), (threading.Thread, "start")])
def test_an_error_of_the_system_is_told_to_who_asks_and_not_to_who_asks_next(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch, owner: type, name: str
) -> None:
    made = ledger_of(world.open())
    with monkeypatch.context() as patch:
        patch.setattr(owner, name, fail)
        with pytest.raises(OSError, match="Too many open files"):
            made.watch("unknown", is_ours=False).result(TIMEOUT)

    assert made.watch("unknown", is_ours=False).result(TIMEOUT) is None


def test_an_error_of_the_system_is_told_to_those_who_have_no_answer_yet(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    broker.send([job("a", b"1", id="order-1")])
    finish(world)
    broker.send([job("a", b"2", id="order-2")])
    made, answered, unanswered = ledger_of(broker), Future[Ending | None](), Future[Ending | None]()
    monkeypatch.setattr(made, "_replies", fail)

    made._opened.get().asked = [_EndLookup("order-1", answered, False), _EndLookup("order-2", unanswered, False)]
    made._ask()

    assert result(answered) == b"1"
    assert isinstance(unanswered.exception(0), OSError)


def test_uwsgi_without_a_master_has_no_thread_until_it_has_become_a_worker(world: RabbitWorld) -> None:
    script = (
        "import threading, types\n"
        "sys.modules['uwsgi'] = types.SimpleNamespace(opt={}, masterpid=lambda: 0, worker_id=lambda: number)\n"
        f"b = connect({world.url!r}, namespace={world.namespace!r})\n"
        "for number in 0, 1:\n"
        "    b.send([job('a')])\n"
        "    say(threading.active_count() > 1)\n"
    )
    with Process(world.url, script) as process:
        assert [process.heard(), process.heard()] == ["False", "True"]


def test_the_master_of_uwsgi_has_no_thread_until_it_waits_for_a_result(world: RabbitWorld) -> None:
    script = (
        "import threading, types\n"
        "sys.modules['uwsgi'] = types.SimpleNamespace(opt={}, masterpid=os.getpid)\n"
        f"b = connect({world.url!r}, namespace={world.namespace!r})\n"
        "seen = set()\n"
        "threading.setprofile(lambda *_: seen.add(threading.current_thread().name))\n"
        "b.send([message := job('a')])\n"
        "say(seen)\n"
        "sys.stdin.readline()\n"
        "say(b.ledger.watch(message.id, is_ours=True).result(30).result)\n"
    )
    with Process(world.url, script) as process:
        assert process.heard() == "set()"
        process.tell("\n")
        finish(world, outcome=Done(b"7", run=a_run()))
        assert process.heard() == "b'7'"


def test_who_still_waits_when_the_broker_is_closed_is_told_so(world: RabbitWorld) -> None:
    broker = world.open()
    message = job("a")
    broker.send([message])
    future = broker.ledger.watch(message.id, is_ours=True)

    broker.close()

    with pytest.raises(DibsError, match="closed"):
        future.result(TIMEOUT)


def test_nobody_answers_a_ping_where_there_is_no_worker(world: RabbitWorld) -> None:
    assert world.open().ledger.workers() == []


def test_an_id_of_dibs_own_tells_when_it_was_made() -> None:
    before = now_ms()

    made = made_at(new_id())

    assert made is not None
    assert before <= made <= now_ms()
    assert made_at("order-1") is None
    assert made_at("6ba7b810-9dad-11d1-80b4-00c04fd430c8") is None
