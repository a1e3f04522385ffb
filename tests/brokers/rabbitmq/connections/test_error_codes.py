"""The names of hosts, virtual hosts, users and queues do not change what an error means."""

from contextlib import closing

import pytest
from pika import exceptions
from pika.adapters.utils.connection_workflow import AMQPConnectorSocketConnectError

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.channel import request
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.url import parse
from dibs.errors import AccessRefused, BrokerError, BrokerUnavailable, QueueMismatch
from tests.support.waiting import TIMEOUT, job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


def failure(url, method="queue_declare", **arguments):
    with closing(AmqpLink(parse(url), "test")) as link, pytest.raises(BrokerError) as raised:
        link.run(lambda connection: request(connection, method, **arguments), TIMEOUT, "testing")
    return raised.value


@pytest.mark.parametrize("name", ["shop is down", "ACCESS_REFUSED", "connection limit (1) is reached"])
def test_a_missing_virtual_host_is_named_as_such(rabbit_node, name):
    error = failure(rabbit_node.url + name.replace(" ", "%20"))

    assert type(error) is AccessRefused
    assert "refuses the virtual host" in str(error)


def test_a_virtual_host_that_is_down_is_tried_again(rabbit_node):
    with rabbit_node.virtual_host({"max-queues": 9}) as url:
        rabbit_node.eval(f'ok = rabbit_vhost_sup_sup:stop_and_delete_vhost(<<"{parse(url).path}">>).')
        with closing(AmqpLink(parse(url), "test")) as link:
            until(lambda: "not answered yet" not in str(link.trouble))

    assert type(link.trouble) is BrokerUnavailable
    assert "still starting" in str(link.trouble)


@pytest.mark.parametrize(
    "name",
    [
        "it's down or inaccessible",
        "queue limit is reached",
        "larger than configured max size 1",
        "home node " * 24,
    ],
)
def test_a_missing_queue_is_only_missing(rabbit_node, name):
    error = failure(rabbit_node.url, queue=name, passive=True)

    assert type(error) is BrokerError
    assert errors.size_limit_of(error.__cause__) is None


def test_a_refusal_is_not_about_the_user(rabbit_node):
    with rabbit_node.user("dibs", configure="^$", write="^$", read="^$") as url:
        text = errors.text_of(failure(url, "exchange_declare", exchange="other").__cause__)

    assert (errors.is_about(text, "other"), errors.is_about(text, "dibs")) == (True, False)


@pytest.mark.parametrize("host", ["timeout.example", "NOT_ALLOWED", "ACCESS_REFUSED"])
def test_a_host_that_closes_the_connection_is_unavailable(host):
    cause = AMQPConnectorSocketConnectError(EOFError(), host=host, port=1)

    error = errors.from_login(exceptions.AMQPConnectionError(cause), "amqp://server")

    assert type(error) is BrokerUnavailable
    assert "timed out" not in str(error)


def test_a_classic_queue_is_consumed_and_a_stream_is_refused(rabbit_node):
    """Both depend on the argument that the server names. RabbitMQ 4.3 refuses a timeout for a classic queue."""
    with closing(RabbitWorld(rabbit_node)) as world:
        with world.channel() as channel:
            channel.queue_declare(world.stored("a"), durable=True)
            channel.queue_declare(world.stored("b"), durable=True, arguments={"x-queue-type": "stream"})
        broker = world.open()
        broker.send([job("a")])

        assert len(receive(broker.consume(["a"], limit=1), 1)) == 1
        with pytest.raises(QueueMismatch, match="is a stream"):
            broker.send([job("b")])
