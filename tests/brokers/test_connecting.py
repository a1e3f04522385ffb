"""Connections to a RabbitMQ that is away, distant, or behind TLS."""

import asyncio
import contextlib
import logging
import signal
import socket
import sqlite3
import ssl
import subprocess

import pytest
from pika import frame, spec

from dibs.brokers import connect
from dibs.brokers.rabbitmq.amqp import connection as amqp
from dibs.brokers.rabbitmq.amqp import login
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.url import parse
from dibs.errors import BrokerBusy, BrokerUnavailable, LedgerUnavailable
from tests.support.proxy import Proxy
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT)
        yield listener


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_a_worker_that_is_still_connecting(listener, tmp_path, number):
    env = {"DIBS_URL": f"amqp://127.0.0.1:{listener.getsockname()[1]}"}
    with Worker("tests.interop.tasks:app", "-p", "1", directory=tmp_path, env=env) as worker, listener.accept()[0]:
        worker.signal(number)

        assert worker.wait(TIMEOUT) == 0, worker.log
        assert "Traceback" not in worker.log


@pytest.fixture
def certificate(tmp_path, monkeypatch):
    """The files of a self-signed certificate and its key, in the current directory."""
    monkeypatch.chdir(tmp_path)
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem"
    subprocess.run(f"openssl req -x509 {key} -subj /CN=other -out cert.pem".split(), check=True, capture_output=True)
    return "cert.pem", "key.pem"


@pytest.mark.parametrize(("query", "advice"), [("", "add cacert="), ("?cacert=cert.pem", "Use a host name")])
def test_an_untrusted_certificate_is_explained(listener, certificate, query, advice):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)

    with contextlib.closing(connect(f"amqps://127.0.0.1:{listener.getsockname()[1]}/{query}")) as broker:
        link = broker._producer().link
        with listener.accept()[0] as client, contextlib.suppress(OSError):
            context.wrap_socket(client, server_side=True).close()
        until(lambda: "not answered yet" not in str(link.trouble))

        assert advice in str(link.trouble)
        assert "server is running" not in str(link.trouble)


@pytest.mark.parametrize("turns", range(20))
def test_a_cancelled_connect_closes_its_socket(listener, monkeypatch, turns):
    sockets = []
    monkeypatch.setattr("pika.tcp_socket_opts.set_sock_opts", lambda _, made: sockets.append(made))
    (parameters,) = login.parameters(parse(f"amqp://127.0.0.1:{listener.getsockname()[1]}"), "test")

    async def look_up(*arguments, **options):
        return socket.getaddrinfo(*arguments, **options)  # without a thread, each step has a fixed turn of the loop

    async def cancel():
        asyncio.get_running_loop().getaddrinfo = look_up
        connecting = asyncio.create_task(amqp.connect(parameters, lambda _: None))
        for _ in range(turns):
            await asyncio.sleep(0)
        connecting.cancel()
        await asyncio.wait([connecting])

    asyncio.run(cancel())

    assert [made for made in sockets if made.fileno() >= 0] == []


def test_a_connection_ends_if_the_server_does_not_answer_its_close(rabbit_node):
    async def close(proxy):
        connection = await amqp.connect(login.parameters(parse(proxy.url()), "test")[0], lambda _: None)
        made = connection._transport._sock
        with proxy.silence():
            await connection.shut_down(0.01)
            return made.fileno()

    with Proxy(rabbit_node.port) as proxy:
        assert asyncio.run(close(proxy)) == -1


def test_a_request_on_a_closed_connection_says_why_it_closed(rabbit_node):
    async def open_late(connection):
        connection.abort("for a reason")
        await connection.ended.wait()
        await Channel.open(connection)

    with (
        contextlib.closing(connect(rabbit_node.url)) as broker,
        pytest.raises(BrokerUnavailable, match="for a reason"),
    ):
        broker._producer().link.run(open_late, TIMEOUT, "testing")


def test_late_frames_of_a_closed_channel_are_dropped_in_silence(rabbit_node, caplog):
    async def deliver_late(connection):
        closed = await Channel.open(connection)
        number = closed.raw.channel_number
        await closed.close()
        for method in (spec.Basic.Deliver("tag", 1, False, "", "a"), spec.Basic.Ack(1)):
            connection._on_data_available(frame.Method(number, method).marshal())
        return number, (await Channel.open(connection)).raw.channel_number

    with contextlib.closing(connect(rabbit_node.url)) as broker:
        old, new = broker._producer().link.run(deliver_late, TIMEOUT, "testing")

    assert old != new
    assert [record for record in caplog.records if record.name.startswith("pika")] == []


def test_a_logging_handler_that_uses_the_broker_does_not_stop_reconnecting(rabbit_node, monkeypatch):
    refusals = []

    class Handler(logging.Handler):
        def emit(self, record):
            try:
                broker.queues()
            except BrokerBusy as error:
                refusals.append(str(error))
                raise

    with Proxy(rabbit_node.port) as proxy, contextlib.closing(connect(proxy.url("?ledger=off"))) as broker:
        link = broker._producer().link
        until(lambda: link.trouble is None)
        monkeypatch.setattr(logging.getLogger("dibs.rabbitmq"), "handlers", [Handler()])

        proxy.cut()

        until(lambda: refusals and link.trouble is None)
        assert "own I/O thread" in refusals[0]


def test_the_index_names_a_sqlite_that_is_too_old(rabbit_node, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 34, 1))
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.34.1")

    with (
        contextlib.closing(connect(rabbit_node.url)) as broker,
        pytest.raises(LedgerUnavailable, match=r"3\.34\.1.*3\.37"),
    ):
        broker.ledger.job("1")
