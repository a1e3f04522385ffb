"""Matching the server's confirms and returns to published messages."""

from unittest.mock import Mock

import pytest

from dibs.brokers.rabbitmq.amqp import codec
from dibs.brokers.rabbitmq.amqp.channel import Envelope
from dibs.brokers.rabbitmq.amqp.connection import Confirm, Encoded
from dibs.brokers.rabbitmq.amqp.publisher import Publisher, PublishState

STORED, RETURNED, REFUSED = PublishState.STORED, PublishState.RETURNED, PublishState.REFUSED


class Server:
    def __init__(self):
        self.answers = []
        self.publisher = Publisher(Mock(), lambda *answer: self.answers.append(answer), lambda: None)

    def receive(self, names):
        self.publisher.frames([(Envelope("", "", header(name), b""), name) for name in names])

    def send_back(self, name):
        self.publisher._on_return(None, None, Encoded(header(name)), b"")

    def confirm(self, tag, *, is_multiple=True, is_stored=True):
        self.publisher._on_confirm(Confirm(tag, is_multiple, is_stored))


def header(name):
    return codec.encode({"message_id": "same", "headers": {"dibs-put": name}})


@pytest.fixture
def server():
    return Server()


def test_each_message_is_answered_once_unless_it_was_abandoned(server):
    server.receive("abcde")

    server.confirm(2, is_multiple=False, is_stored=False)
    server.publisher.abandon(lambda name: name == "d")
    server.send_back("c")
    server.confirm(4)

    assert server.answers == [("b", REFUSED), ("a", STORED), ("c", RETURNED)]
    assert server.publisher.pending() == ["e"]


def test_a_returned_message_that_is_published_again_can_be_stored(server):
    server.receive("ab")
    server.send_back("b")
    server.confirm(2, is_multiple=False)

    server.receive("b")
    server.confirm(3)

    assert server.answers == [("b", RETURNED), ("a", STORED), ("b", STORED)]
    assert not server.publisher._returned


def test_a_return_counts_for_every_message_that_it_could_mean(server):
    server.receive("aa")

    server.send_back("a")
    server.confirm(1)
    server.confirm(2)

    assert server.answers == [("a", RETURNED), ("a", RETURNED)]
