"""Every broker accepts and refuses the same headers."""

import contextlib
import sqlite3

import pytest

from dibs import BadArguments, Dibs, Message, MessageTooLarge, Prepared
from tests.support.waiting import until

#: The longest text that fits under the name "a": 2 bytes go to the name, and 5 to the type and the length.
LONGEST = 65536 - 7


def nested(levels):
    value = 1
    for _ in range(levels):
        value = [value]
    return value


@pytest.fixture
def app(world):
    with contextlib.closing(Dibs(world.url, namespace=getattr(world, "namespace", ""))) as made:
        made.queue("events")
        yield made


def test_headers_beyond_a_limit_are_refused(app):
    for value in ("x" * (LONGEST + 1), "x" * 200_000, "ü" * 40_000, [0] * 20_000, nested(65)):
        with pytest.raises(MessageTooLarge, match=r"(?i)header"):
            app.send("events", "hello", headers={"a": value})
    with pytest.raises((BadArguments, MessageTooLarge), match=r"^Header 'a'.{,200}$"):
        app.send("events", "hello", headers={"a": nested(20_000)})

    assert sum(queue.ready for queue in app.broker.queues()) == 0


def test_headers_at_the_limits_arrive_unchanged(app):
    sent = [{"a": "x" * LONGEST}, {"a": nested(64)}, {"n" * 255: 2**63 - 1}]
    arrived = []
    app.consumer("events")(lambda message: arrived.append(message.headers))

    for headers in sent:
        app.send("events", "hello", headers=headers)
    until(lambda: app.drain() and len(arrived) == len(sent))

    assert arrived == sent


def test_headers_that_rabbitmq_changes_are_refused(app):
    for headers in ({"n" * 256: 1}, {"a": [{"ü" * 128: 1}]}, {"a": 2**63}):
        with pytest.raises(BadArguments, match="Put the value into the body"):
            app.send("events", "hello", headers=headers)

        app.send("events", headers)


def test_batches_are_checked_and_stored_messages_are_not(tmp_path):
    app = Dibs(f"sqlite:///{tmp_path}/q.db")
    arrived = []
    app.consumer("events")(lambda message: arrived.append(message.headers))
    message = Message(body=b"", queue="events", id="1", headers={"a": "x" * 200_000})
    app.broker.send([message])

    with pytest.raises(MessageTooLarge):
        app.enqueue_many([Prepared(message)])
    with contextlib.closing(sqlite3.connect(tmp_path / "q.db")) as connection, pytest.raises(MessageTooLarge):
        app.enqueue_in(connection, [Prepared(message)])
    app.drain()
    app.close()

    assert arrived == [message.headers]


def test_a_queue_name_that_is_too_long_for_rabbitmq_with_its_namespace_gets_a_warning():
    app = Dibs("memory://", namespace="n" * 100)
    app.queue("q" * 96)
    app.send("q" * 96, "fits")
    app.queue("q" * 97)

    with pytest.warns(UserWarning, match="198 bytes"):
        app.send("q" * 97, "too long")
