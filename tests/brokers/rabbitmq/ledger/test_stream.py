"""Reading streams: all of them, from anywhere, to the end that they have when asked, on each release."""

import asyncio
import concurrent.futures
import secrets
from collections.abc import Iterator
from contextlib import closing
from unittest.mock import AsyncMock

import pytest

from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.ledger.reader import Batch, StreamReader, end_of, offset_at
from dibs.errors import BrokerError
from tests.support.rabbit_node import Node
from tests.support.rabbitmq.streams import Stream
from tests.support.waiting import TIMEOUT, until

pytestmark = pytest.mark.releases

SMALL_SEGMENT = 50_000


@pytest.fixture
def stream(rabbit_node: Node) -> Iterator[Stream]:
    """An empty stream."""
    with closing(Stream(rabbit_node)) as made:
        made.make()
        yield made


def test_an_empty_stream_has_its_end_at_once(stream: Stream) -> None:
    assert stream.end() == 0
    assert stream.read() == []


def test_all_is_read_in_order_and_the_end_is_that_of_the_moment(stream: Stream) -> None:
    bodies = [b"%d" % number for number in range(5000)]

    stream.write(*bodies)

    assert stream.end() == len(bodies)
    got = stream.read()
    assert [offset for offset, _ in got] == list(range(len(bodies)))
    assert sorted(body for _, body in got) == sorted(bodies)
    assert [offset for offset, _ in stream.read(4990)] == list(range(4990, 5000))


@pytest.mark.parametrize("size", [0, 1, 131_063, 131_064, 131_065, 600_000])
def test_a_body_comes_whole_however_long_it_is(stream: Stream, size: int) -> None:
    body = secrets.token_bytes(size)

    stream.write(body, b"next")

    assert stream.read() == [(0, body), (1, b"next")]


def test_a_reader_goes_on_live_while_other_channels_of_its_connection_work(stream: Stream) -> None:
    got: Batch = []
    stream.write(b"first")

    async def begin(connection: AmqpConnection) -> StreamReader:
        return await StreamReader.open(connection, stream.name, start="first", on_batch=got.extend)

    async def work(connection: AmqpConnection) -> tuple[int, bytes]:
        channel = await Channel.open(connection)
        queue = (await channel.call(channel.raw.queue_declare, queue="", exclusive=True)).queue
        channel.raw.basic_publish("", queue, b"for the other channel")
        while (message := await channel.get(queue)) is None:
            await asyncio.sleep(0.01)
        await channel.close()
        return 0, message[2]

    reader = stream.run(begin)
    for number in range(5):
        stream.write(b"%d" % number * 1000)
        assert stream.run(work) == (0, b"for the other channel")

    until(lambda: len(got) == 6)
    assert [offset for offset, _ in got] == list(range(6))
    stream.run(lambda _: reader.close())


def test_reading_begins_where_the_server_still_has_entries_and_says_what_it_missed(rabbit_node: Node) -> None:
    with closing(Stream(rabbit_node)) as stream:
        stream.make(**{"x-max-length-bytes": 2 * SMALL_SEGMENT, "x-stream-max-segment-size-bytes": SMALL_SEGMENT})
        for _ in range(12):
            stream.write(*[b"x" * 500] * 100)
        stream.wait_until_trimmed()

        def first() -> int:
            return stream.run(lambda connection: offset_at(connection, stream.name, "first")) or 0

        until(lambda: first() > 100)
        end, got = stream.end(), list[tuple[int, bytes]]()

        async def read(connection: AmqpConnection) -> int:
            reader = await StreamReader.open(connection, stream.name, start=50, on_batch=got.extend)
            await reader.reach(end)
            await reader.close()
            return reader.missed

        missed = stream.run(read)

    assert got[-1][0] == end - 1
    assert len(got) < 1200 <= end
    assert missed == got[0][0] - 50 > 0


def test_a_stream_whose_writer_is_busy_is_not_taken_for_empty(stream):
    stream.write(b"one", b"two")
    stream.wait_until_counted()

    with stream.stalled():
        answers = [
            stream.link.begin(lambda connection: end_of(connection, stream.name)),
            stream.link.begin(lambda connection: offset_at(connection, stream.name, "first")),
            stream.link.begin(lambda connection: offset_at(connection, stream.name, "3600s")),
        ]
        concurrent.futures.wait(answers, timeout=0.5)

    assert [answer.result(TIMEOUT) for answer in answers] == [2, 0, 0]


@pytest.fixture
def miscounted(stream, monkeypatch):
    """An empty stream that is counted like one with only a hidden entry left."""
    monkeypatch.setattr("dibs.brokers.rabbitmq.amqp.channel.Channel.count", AsyncMock(return_value=1))
    return stream


def test_a_counted_entry_that_never_arrives_is_not_awaited_for_ever(miscounted, monkeypatch):
    monkeypatch.setattr("dibs.brokers.rabbitmq.ledger.reader._COUNTED_WITHIN", 0.1)

    assert miscounted.end() == 0


def test_a_question_that_times_out_leaves_no_channel_open(miscounted):
    async def count_channels(connection):
        return len(connection._channels)

    with pytest.raises(BrokerError, match="did not answer"):
        miscounted.link.run(lambda connection: offset_at(connection, miscounted.name, "first"), 0.5, "testing")

    until(lambda: miscounted.run(count_channels) == 0, within=10.0)


def test_a_stream_can_be_asked_while_the_server_starts_new_segments(rabbit_node):
    body, ends, firsts = b"x" * 2000, [], []
    with closing(Stream(rabbit_node)) as stream:
        stream.make(**{"x-stream-max-segment-size-bytes": len(body) // 2})
        stream.write(body)
        stream.wait_until_counted()

        for _ in range(50):
            stream.channel.basic_publish("", stream.name, body)
            ends.append(stream.end())
            stream.channel.basic_publish("", stream.name, body)
            firsts.append(stream.run(lambda connection: offset_at(connection, stream.name, "first")))

    assert 0 < ends[0] < ends[-1]
    assert ends == sorted(ends)
    assert set(firsts) == {0}


def test_what_was_said_before_a_time_is_passed_over(stream: Stream) -> None:
    stream.write(b"old")

    assert stream.run(lambda connection: offset_at(connection, stream.name, "3600s")) == 0
    until(lambda: stream.run(lambda connection: offset_at(connection, stream.name, "1s")) is None)
    found = None
    while found is None:  # on a busy machine, the new entry too may be a second old when it is read
        newest = stream.end()
        stream.write(b"new")
        found = stream.run(lambda connection: offset_at(connection, stream.name, "1s"))
    assert found == newest


def test_a_stream_that_is_deleted_under_its_reader_ends_it(stream: Stream) -> None:
    ended: list[BaseException] = []

    async def begin(connection: AmqpConnection) -> StreamReader:
        return await StreamReader.open(
            connection, stream.name, start="first", on_batch=lambda _: None, on_closed=ended.append
        )

    reader = stream.run(begin)

    stream.channel.queue_delete(stream.name)

    until(lambda: len(ended) == 1)
    assert not reader.is_open


def test_a_stream_that_does_not_exist_is_an_error_and_costs_others_nothing(stream: Stream) -> None:
    stream.write(b"here")

    with pytest.raises(BrokerError, match="no such queue"):
        stream.run(lambda connection: end_of(connection, "no such stream"))

    assert stream.read() == [(0, b"here")]
