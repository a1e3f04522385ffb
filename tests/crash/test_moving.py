"""`dibs move`: what arrives, what can stand in the way, and that all of it is in the one place or in the other."""

import itertools
import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pika
import pytest

from dibs.brokers.contract import Broker
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.errors import BrokerBusy, BrokerError, BrokerUnavailable, StoreUnusable, UnknownQueue, UsageError
from dibs.model.keys import Keys, with_keys
from dibs.model.message import Delivery, Message, now_ms
from dibs.model.pauses import PausedTask
from dibs.outcome import Dead, DeadLetter, Done, Released
from dibs.tools.move.mover import Mover
from dibs.tools.move.tally import MoveCounts
from tests.conformance.asking import life
from tests.crash.moving import EACH_END, POSTGRES_ROUTES, ROUTES, Route
from tests.crash.outages import operator
from tests.support.proxy import Proxy
from tests.support.rabbit_node import Node
from tests.support.waiting import job, receive, until
from tests.support.worlds_sqlite import Process

_DAY_MS = 86_400_000


@pytest.fixture(params=ROUTES)
def any_route(request: pytest.FixtureRequest, rabbit_node: Node, tmp_path: Path) -> Iterator[Route]:
    """Each broker as the source and as the target."""
    server = request.getfixturevalue("postgres_server") if "postgres" in request.param else None
    with closing(Route(request.param, rabbit_node, tmp_path, server)) as made:
        yield made


@pytest.fixture(params=EACH_END)
def route(request: pytest.FixtureRequest, rabbit_node: Node, tmp_path: Path) -> Iterator[Route]:
    """Either broker as the source, and as the target."""
    with closing(Route(request.param, rabbit_node, tmp_path)) as made:
        yield made


@pytest.fixture
def up(rabbit_node: Node, tmp_path: Path) -> Iterator[Route]:
    """From SQLite to RabbitMQ."""
    with closing(Route("sqlite-rabbitmq", rabbit_node, tmp_path)) as made:
        yield made


@pytest.fixture
def down(rabbit_node: Node, tmp_path: Path) -> Iterator[Route]:
    """From RabbitMQ to SQLite."""
    with closing(Route("rabbitmq-sqlite", rabbit_node, tmp_path)) as made:
        yield made


def full(queue: str, **fields: Any) -> Message:
    """Return a message with something in every place."""
    now = int(time.time()) * 1000  # RabbitMQ keeps seconds of when a job was handed over
    given: dict[str, Any] = {
        "task": "shop.pay",
        "content_type": "application/json",
        "headers": {"traceparent": "00-1-2-01", "number": 7, "nested": {"list": [1, "two", None]}},
        "properties": {"correlation_id": "c-1", "expiration": "60000"},
        "priority": 7,
        "attempt": 3,
        "crashes": 1,
        "is_suspect": True,
        "enqueued": now - 5000,
        "expires": now + _DAY_MS,
        "error": "Traceback …\nValueError: boom",
        "keep": 3600.0,
        "is_private": True,
    }
    return job(queue, b'{"args": [1], "kwargs": {}}', **given | fields)


def bury(broker: Broker, *messages: Message) -> dict[str, DeadLetter]:
    """Make these dead, and return their letters by id."""
    broker.send(messages)
    queue = messages[0].queue
    with closing(broker.consume([queue], limit=len(messages))) as consumer:
        deliveries = receive(consumer, len(messages))
        consumer.settle([(each, Dead("failed", f"no {each.message.id}")) for each in deliveries])
        until(lambda: len(broker.dead(queue, limit=100)) == len(messages))
    return {letter.message.id: letter for letter in broker.dead(queue, limit=100)}


def take(broker: Broker, queue: str, count: int) -> dict[str, Message]:
    """Take so many messages of a queue away, and return them by id."""
    with closing(broker.consume([queue], limit=count)) as consumer:
        deliveries = receive(consumer, count)
        consumer.settle([(each, Done()) for each in deliveries])
    return {each.message.id: each.message for each in deliveries}


def ids_in(broker: Broker, queue: str) -> set[str]:
    """Return the ids of all that is ready, and take it away."""
    (info,) = [info for info in broker.queues([queue]) if info.name == queue]
    return set(take(broker, queue, info.ready)) if info.ready else set()


def cut_after(count: int, proxy: Proxy, tally: MoveCounts) -> None:
    """Cut the line for good, once so many were moved."""
    if tally.total >= count:
        proxy.refuse()
        proxy.cut()


def test_all_that_waits_arrives_as_it_was(any_route: Route) -> None:
    fresh = full("mail", attempt=1, crashes=0, is_suspect=False, error=None)
    messages = [full("mail"), fresh, job("mail", b"\xff\x00")]
    any_route.origin.send(messages)

    any_route.mover().run(["mail"])

    assert take(any_route.target, "mail", 3) == {message.id: message for message in messages}
    assert any_route.origin.queues(["mail"])[0].ready == 0
    assert any_route.doubts == []


@pytest.mark.postgres
@pytest.mark.parametrize("any_route", POSTGRES_ROUTES, indirect=True)
def test_jobs_in_each_state_move_between_postgresql_and_another_broker(any_route):
    letters = bury(any_route.origin, full("post"))
    ready = [full("mail"), job("mail", b"\xff\x00" * 20_000, task="t")]
    delayed = job("mail", task="t", delay=3600)
    any_route.origin.send([*ready, delayed])

    mover = any_route.mover()
    mover.run(["mail", "post"])

    assert mover.tally.moved == {("mail", "ready"): 2, ("mail", "delayed"): 1, ("post", "dead"): 1}
    assert take(any_route.target, "mail", 2) == {message.id: message for message in ready}
    assert [(each.message.id, each.error) for each in any_route.target.dead("post", limit=2)] == [
        (job_id, letter.error) for job_id, letter in letters.items()
    ]
    until(lambda: any_route.target.ledger.job(delayed.id))
    assert any_route.target.ledger.job(delayed.id).due == delayed.due


@pytest.mark.releases
def test_what_is_delayed_is_due_at_the_same_moment(any_route: Route) -> None:
    for broker in (any_route.origin, any_route.target):
        broker.send([job("other", delay=2 * 86400.0)])  # declaring the delay levels takes time
    due = int(time.time() * 1000) + 8000  # a busy machine takes seconds to move them
    soon, later = full("mail", due=due), full("mail", due=due + _DAY_MS)
    any_route.origin.send([soon, later])

    mover = any_route.mover()
    mover.run(["mail"])
    was_in_time = now_ms() < due

    with closing(any_route.target.consume(["mail"], limit=5)) as consumer:
        (delivery,) = receive(consumer, 1)
        came = time.time() * 1000
    assert delivery.message == soon
    assert due <= came
    assert (mover.tally.moved["mail", "delayed"] if was_in_time else mover.tally.total) == 2
    again = any_route.mover(any_route.target, any_route.origin)
    again.run(["mail"])
    assert again.tally.moved["mail", "delayed"] == 1


def test_dead_letters_keep_what_was_said_of_them(any_route: Route) -> None:
    letters = bury(any_route.origin, full("mail"), full("mail", task="shop.refund"))

    any_route.mover().run(["mail"])

    came = {letter.message.id: letter for letter in any_route.target.dead("mail", limit=10)}
    assert any_route.origin.dead("mail", limit=10) == []
    for job_id, letter in letters.items():
        # RabbitMQ has one place for what the last failure said and for what the job died of.
        error = came[job_id].message.error
        assert error in (letter.message.error, letter.error)
        assert came[job_id] == msgspec.structs.replace(
            letter, message=msgspec.structs.replace(letter.message, error=error)
        )


def test_the_counts_add_up(route: Route) -> None:
    route.origin.send([job("mail", task="t") for _ in range(1234)])
    route.origin.send([job("mail", task="t", delay=3600) for _ in range(56)])
    bury(route.origin, *(job("post", task="t") for _ in range(7)))

    mover = route.mover()
    mover.run(["mail", "post"])

    assert mover.tally.moved == {("mail", "ready"): 1234, ("mail", "delayed"): 56, ("post", "dead"): 7}
    until(lambda: sum(info.ready + info.dead for info in route.target.queues(["mail", "post"])) >= 1241)
    counts = {info.name: info for info in route.target.queues(["mail", "post"])}
    assert (counts["mail"].ready, counts["post"].dead) == (1234, 7)
    left, _ = route.mover().count_left(["mail", "post"])
    assert not any(count for states in left.values() for count in states.values())


def test_the_source_does_not_know_any_more_what_has_left_it(route: Route) -> None:
    ready, delayed, dead = job("mail", task="t"), job("mail", task="t", delay=3600), job("post", task="t")
    bury(route.origin, dead)
    route.origin.send([ready, delayed])

    route.mover().run(["mail", "post"])

    ids = [message.id for message in (ready, delayed, dead)]
    until(lambda: not any(route.origin.ledger.job(job_id) for job_id in ids))
    until(lambda: all(route.target.ledger.job(job_id) for job_id in ids))
    found = [route.target.ledger.job(job_id) for job_id in ids]
    assert [info and info.status for info in found] == ["ready", "delayed", "dead"]
    assert [info and info.reason for info in found] == [None, None, "failed"]


def test_only_the_queues_that_are_meant_are_moved(route: Route) -> None:
    stays = [job("post", task="t"), job("post", task="t", delay=1.5)]
    route.origin.send([job("mail", task="t"), job("mail", task="t", delay=3600), *stays])

    mover = route.mover()
    mover.run(["mail"])

    assert mover.tally.moved == {("mail", "ready"): 1, ("mail", "delayed"): 1}
    assert set(take(route.origin, "post", 2)) == {message.id for message in stays}


def test_a_queue_that_is_not_there_is_told(any_route: Route) -> None:
    any_route.origin.send([job("mail")])

    with pytest.raises(UnknownQueue, match="'nothing'"):
        any_route.mover().run(["mail", "nothing"])

    assert len(ids_in(any_route.origin, "mail")) == 1


def test_running_jobs_stay_with_their_worker_and_can_be_waited_for(up: Route) -> None:
    up.origin.send([job("mail", task="t")])
    with closing(up.origin.consume(["mail"], limit=1)) as consumer:
        (delivery,) = receive(consumer, 1)

        mover = up.mover()
        mover.run(["mail"])
        assert (mover.tally.total, mover.count_left(["mail"])[1]) == (0, {"mail": 1})

        waiting = up.start("-q", "mail", "--wait", "--json")
        consumer.settle([(delivery, Dead("failed", "boom"))])

    code, out, _ = waiting.end()
    assert code == 0
    assert json.loads(out)["moved"] == [{"queue": "mail", "state": "dead", "moved": 1, "left": 0}]


def test_what_a_dead_worker_held_is_carried_though_none_is_left_to_put_it_back(up: Route) -> None:
    up.origin.send([job("mail", id="held")])
    script = f"""
consumer = connect({up.origin_url!r}, namespace={up.namespace!r}).consume(["mail"], limit=1)
say(len(receive(consumer, 1)))
sys.stdin.read()
"""
    with Process(up.origin_url, script) as worker:
        assert worker.heard() == "1"

    up.mover().run(["mail"], waits=True)

    assert ids_in(up.target, "mail") == {"held"}


def test_what_ends_behind_its_walk_is_carried_by_another_one(up: Route, monkeypatch: pytest.MonkeyPatch) -> None:
    up.origin.send([job("mail", id="running")])
    with closing(up.origin.consume(["mail"], limit=1)) as consumer:
        held = receive(consumer, 1)
        walk = Mover._round

        def walk_and_end(mover: Mover, *arguments: Any) -> bool:
            is_over = walk(mover, *arguments)
            while held:
                consumer.settle([(held.pop(), Released())])
            return is_over

        monkeypatch.setattr(Mover, "_round", walk_and_end)
        up.mover().run(["mail"], waits=True)

    assert ids_in(up.target, "mail") == {"running"}


@pytest.mark.parametrize("is_quick", [True, False], ids=["within it", "in the next one"])
def test_what_a_worker_takes_during_a_round_and_gives_back_behind_its_walk_is_carried(
    up: Route, monkeypatch: pytest.MonkeyPatch, *, is_quick: bool
) -> None:
    ids = ["taken", "other"] if is_quick else ["taken"]
    up.origin.send([job("mail", id=each) for each in ids])
    with closing(up.origin.consume(["mail"], limit=1)) as consumer:
        held: list[Delivery] = []
        rounds = itertools.count(1)
        walk = Mover._round

        def take_and_walk(mover: Mover, *arguments: Any) -> bool:
            number = next(rounds)
            if number == 1:
                held.extend(receive(consumer, 1))
            is_over = walk(mover, *arguments)
            if held and (is_quick or number == 2):
                consumer.settle([(held.pop(), Released())])
            return is_over

        monkeypatch.setattr(Mover, "_round", take_and_walk)
        up.mover().run(["mail"], waits=True)

    assert ids_in(up.target, "mail") == set(ids)


@pytest.mark.parametrize("how", ["same", "link", "hard link", "relative"])
def test_a_file_is_not_moved_to_itself(tmp_path: Path, how: str) -> None:
    from dibs.brokers import connect

    path, other = tmp_path / "dibs.db", tmp_path / "other.db"
    origin = connect(f"sqlite:///{path}")
    origin.send([job("mail")])
    match how:
        case "same":
            other = path
        case "link":
            other.symlink_to(path)
        case "hard link":
            other.hardlink_to(path)
        case _:
            other = Path(os.path.relpath(path))
    target = connect(f"sqlite:///{other}")

    from dibs.tools.move.mover import Mover

    with pytest.raises(UsageError, match="nothing to move"):
        Mover(origin, target, types={}, on_doubt=print, on_progress=print).run([])

    origin.close()


def test_a_server_is_not_moved_to_itself(down: Route, rabbit_node: Node) -> None:
    down.origin.send([job("mail")])
    target = down.open(f"amqp://guest:guest@localhost:{rabbit_node.port}/")

    with pytest.raises(UsageError, match="nothing to move"):
        down.mover(target=target).run(["mail"])


def test_a_second_mover_is_refused(any_route: Route) -> None:
    any_route.origin.send([job("mail")])
    with closing(any_route.origin.source()) as first:  # type: ignore[attr-defined]  # not part of `Broker`
        first.begin()

        with pytest.raises(BrokerBusy, match="is moving jobs"):
            any_route.mover().run(["mail"])

    any_route.mover().run(["mail"])
    assert len(ids_in(any_route.target, "mail")) == 1


def test_a_paused_queue_is_paused_in_the_target(route: Route) -> None:
    route.origin.pause("mail")
    route.origin.send([job("mail", task="t")])

    route.mover().run(["mail"])

    assert [info.is_paused for info in route.target.queues(["mail"]) if info.name == "mail"] == [True]


def test_the_jobs_of_a_paused_task_keep_their_own_times(any_route: Route) -> None:
    route, due = any_route, now_ms() + 7_200_000
    plain, later = job("mail", task="t"), job("mail", task="t", due=due)
    limited = with_keys(job("mail", task="t"), Keys(limit="api"))
    route.origin.send([plain, limited, later])
    route.origin.pause_task(PausedTask(task="t", since=now_ms()))
    with closing(route.origin.consume(["mail"], limit=9)) as consumer:
        until(lambda: not consumer.receive(9) and not route.origin.queues(["mail"])[0].ready)

    route.mover().run(["mail"])

    moved = now_ms()
    route.target.resume_task("t")
    until(lambda: not route.target.paused_tasks())
    with closing(route.target.consume(["mail"], limit=9)) as consumer:
        started = [each.message for each in receive(consumer, 2)]
    assert {each.id for each in started if (each.due or 0) <= moved} == {plain.id, limited.id}
    assert life(route.target, later.id, bool).due == pytest.approx(due, abs=1000)


def test_what_a_dead_mover_had_marked_is_neither_run_nor_purged_nor_lost(up: Route) -> None:
    up.origin.send([job("mail", task="t") for _ in range(10)])
    walk = up.origin.source().take(["mail"], "ready")  # type: ignore[attr-defined]
    held = next(walk)

    with closing(up.origin.consume(["mail"], limit=20)) as consumer:
        assert consumer.receive(20) == []
    assert up.origin.purge("mail", state="ready") == 0

    up.origin.source().leave_in_doubt(held)  # type: ignore[attr-defined]
    mover = up.mover()
    mover.run(["mail"])
    assert sorted(up.doubts) == sorted(piece.id for piece in held)
    assert mover.tally.possibly_twice == up.doubts
    assert len(ids_in(up.target, "mail")) == 10


@pytest.mark.parametrize("has_run", [True, False])
def test_what_a_dead_mover_had_brought_is_known_by_its_proof(any_route: Route, has_run: bool) -> None:
    messages = [job("mail", task="t", keep=0.0) for _ in range(10)]
    any_route.origin.send(messages)
    source, sink = any_route.origin.source(), any_route.target.sink()  # type: ignore[attr-defined]
    source.begin()
    sink.begin(source.mark)
    walk = source.take(["mail"], "ready")
    held = next(walk)
    assert sink.store(held) == {}
    if has_run:
        take(any_route.target, "mail", 10)  # and nothing is kept of them
    source.leave_in_doubt(held)
    walk.close()
    source.close()

    mover = any_route.mover()
    mover.run(["mail"])

    assert (mover.tally.arrived.total(), mover.tally.moved.total(), any_route.doubts) == (10, 0, [])
    assert ids_in(any_route.target, "mail") == (set() if has_run else {message.id for message in messages})


def test_an_id_that_another_job_has_stays_and_is_told(down: Route) -> None:
    down.target.send([job("mail", task="t", id="daily", enqueued=1000)])
    down.origin.send([job("mail", task="t", id="daily", enqueued=9000), job("mail", task="t")])

    mover = down.mover()
    mover.run(["mail"])

    assert list(mover.tally.refused) == ["daily"]
    assert mover.tally.total == 1
    assert ids_in(down.origin, "mail") == {"daily"}


def test_the_same_job_twice_arrives_once(down: Route) -> None:
    twice = job("mail", task="t", enqueued=1000)
    down.origin.send([twice])
    down.origin.send([twice])

    down.mover().run(["mail"])

    assert take(down.target, "mail", 1) == {twice.id: twice}
    assert ids_in(down.origin, "mail") == ids_in(down.target, "mail") == set()


def test_what_is_too_large_for_the_target_stays_and_is_told(up: Route, rabbit_node: Node) -> None:
    large, small = job("mail", b"x" * 3_000_000), [job("mail") for _ in range(20)]
    up.origin.send([*small[:10], large, *small[10:]])

    with rabbit_node.message_limit(2_000_000):
        mover = up.mover()
        mover.run(["mail"])

    assert list(mover.tally.refused) == [large.id]
    assert ids_in(up.origin, "mail") == {large.id}
    assert ids_in(up.target, "mail") == {message.id for message in small}


def test_a_message_that_would_lose_a_header_stays_and_is_reported(up):
    large = {"document": "x" * 200_000}
    dead = bury(up.origin, job("mail", headers=large))
    stays = [job("mail", headers=headers) for headers in (large, {"n" * 256: 1}, {"dibs-attempt": 5})]
    stays.append(job("mail", properties={"correlation_id": "c" * 256}))
    fits = job("mail", headers={"document": "x" * 65_000})
    up.origin.send([*stays, fits])

    mover = up.mover()
    mover.run(["mail"])

    assert set(mover.tally.refused) == {message.id for message in stays} | set(dead)
    assert ids_in(up.origin, "mail") == {message.id for message in stays}
    assert up.origin.dead("mail", limit=2) == list(dead.values())
    assert take(up.target, "mail", 1)[fits.id].headers == fits.headers


@pytest.mark.releases
def test_a_header_that_is_too_deep_stays_whole_despite_a_delivery_limit(down, rabbit_node, monkeypatch):
    monkeypatch.setattr("pika.data._MAX_FIELD_NESTING_DEPTH", 100, raising=False)
    name, deep = f"{down.namespace}.plain", json.loads("[" * 70 + "]" * 70)
    with operator(rabbit_node) as channel:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 1})
        channel.confirm_delivery()
        channel.basic_publish("", name, b"x", pika.BasicProperties(message_id="deep", headers={"deep": deep}))

        for _ in range(3):
            mover = down.mover()
            mover.run(["plain"])
            assert "levels deep" in mover.tally.refused["deep"].why

        assert next(channel.consume(name, inactivity_timeout=60))[1].headers["deep"] == deep


def test_a_queue_that_the_server_wrongly_counts_as_empty_is_moved(down, monkeypatch):
    down.origin.send([job("mail", task="t", delay=3600) for _ in range(200)])
    inspect = Channel.inspect

    async def count_nothing(channel, queue):
        declared = await inspect(channel, queue)
        declared.message_count = 0
        return declared

    monkeypatch.setattr(Channel, "inspect", count_nothing)
    monkeypatch.setattr(
        "dibs.brokers.rabbitmq.admin.move_reader._AHEAD", 10
    )  # so that they cannot all arrive at once
    mover = down.mover()
    mover.run(["mail"])

    assert mover.tally.moved == {("mail", "delayed"): 200}


def test_a_cancel_that_comes_while_a_job_is_on_its_way_is_carried_along(up: Route) -> None:
    meant, other = job("mail", task="t"), job("mail", task="t")
    up.origin.send([meant, other])
    source, sink = up.origin.source(), up.target.sink()  # type: ignore[attr-defined]
    walk = source.take(["mail"], "ready")
    held = next(walk)
    sink.store(held)
    assert up.origin.cancel([meant.id]) == {meant.id: "requested"}

    assert source.let_go(held) == [meant.id]
    walk.close()


def test_what_was_cancelled_is_cancelled_in_the_target(down: Route) -> None:
    meant, other = job("mail", task="t"), job("mail", task="t")
    down.origin.send([meant, other])
    down.origin.cancel([meant.id])

    down.mover().run(["mail"])

    assert ids_in(down.target, "mail") == {other.id}
    assert down.target.ledger.endings([meant.id])[meant.id].status == "cancelled"


def test_a_target_that_goes_away_costs_nothing_and_the_next_run_goes_on(up: Route, rabbit_node: Node) -> None:
    messages = [job("mail", task="t") for _ in range(3000)]
    up.origin.send(messages)
    with closing(Proxy(rabbit_node.port)) as proxy:
        target = up.open(proxy.url(), handover_timeout=8.0)
        mover = up.mover(target=target)
        mover._on_progress = partial(cut_after, 1000, proxy)

        with pytest.raises(BrokerError):
            mover.run(["mail"])

    assert 1000 <= mover.tally.total < 3000
    second = up.mover()
    second.run(["mail"])
    got = ids_in(up.target, "mail")
    assert got == {message.id for message in messages}
    assert mover.tally.total + second.tally.total == 3000
    assert set(up.doubts) <= set(mover.tally.in_doubt)


def test_a_source_that_goes_away_costs_nothing_and_the_next_run_goes_on(down: Route, rabbit_node: Node) -> None:
    messages = [job("mail", task="t") for _ in range(3000)]
    down.origin.send(messages)
    with closing(Proxy(rabbit_node.port)) as proxy:
        mover = down.mover(down.open(proxy.url(), handover_timeout=8.0))
        mover._on_progress = partial(cut_after, 1000, proxy)

        with pytest.raises(BrokerUnavailable):
            mover.run(["mail"])

    second = down.mover()
    second.run(["mail"])
    assert ids_in(down.target, "mail") == {message.id for message in messages}
    assert down.doubts == []


def test_a_server_that_takes_nothing_is_told_and_all_stays(up: Route, rabbit_node: Node) -> None:
    messages = [job("mail", task="t") for _ in range(100)]
    up.origin.send(messages)

    with rabbit_node.alarm(), pytest.raises(BrokerError):
        up.mover(target=up.open(up.target_url, handover_timeout=2.0)).run(["mail"])

    up.mover().run(["mail"])
    assert ids_in(up.target, "mail") == {message.id for message in messages}


def test_a_full_disk_is_told_and_all_stays(down: Route) -> None:
    messages = [job("mail", task="t") for _ in range(2000)]
    down.origin.send(messages)
    opened = down.target._engine._open()  # type: ignore[attr-defined]
    down.target.declare([])

    with opened.connection() as connection:
        (pages,) = connection.execute("PRAGMA page_count").fetchone()
        connection.execute(f"PRAGMA max_page_count = {pages + 60}")
    mover = down.mover()
    with pytest.raises(StoreUnusable, match="full"):
        mover.run(["mail"])

    with opened.connection() as connection:
        connection.execute("PRAGMA max_page_count = 1073741823")
    down.mover().run(["mail"])
    assert ids_in(down.target, "mail") == {message.id for message in messages}
    assert down.doubts == []


#: Presses Ctrl-C while a batch is on its way.
_CTRL_C = """
import signal
from dibs.tools.move.mover import Mover
store = Mover._store
Mover._store = lambda *arguments: (signal.raise_signal(signal.SIGINT), store(*arguments))
"""


def test_ctrl_c_ends_between_two_batches_and_says_how_to_go_on(route: Route) -> None:
    count = 2000
    for _ in range(count // 1000):
        route.origin.send([job("left", task="t") for _ in range(1000)])

    code, out, err = route.start("-q", "left", "--json", first=_CTRL_C).end()

    assert code == 130
    assert "Run the same command again" in err
    moved = json.loads(out)["total"]
    assert 0 < moved < count
    second = route.mover()
    second.run(["left"])
    assert moved + second.tally.total == count
    assert second.tally.possibly_twice == []


def test_following_goes_on_until_it_is_told_to_end(up: Route) -> None:
    process = up.start("--follow", "--json")
    for _ in range(3):
        up.origin.send([job("left", task="t")])
        until(lambda: not up.origin.queues()[0].ready)

    process.signal(signal.SIGINT)

    code, out, _ = process.end()
    assert (code, json.loads(out)["total"]) == (0, 3)
