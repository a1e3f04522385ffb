"""Which address gets a login from `dibs doctor`. Every listener here belongs to its test."""

import base64
import json
import ssl
import subprocess
import sys
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from dibs.brokers.rabbitmq.admin import management
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.brokers.url import parse
from tests.support.certificates import make_certificate


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        login = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")).decode()
        self.server.requests.append((self.path.partition("?")[0], login))
        self.send_response(302 if self.server.redirect else 200)
        self.send_header("Location", self.server.redirect)
        self.end_headers()
        self.wfile.write(b"{}" if "health" in self.path else b"[]")

    def log_message(self, *_):
        pass


@pytest.fixture
def listen():
    """Starts web servers that answer like an empty management API, and note each path and login."""
    with ExitStack() as stack:

        def start(port=0, redirect="", tls=None):
            server = stack.enter_context(HTTPServer(("127.0.0.1", port), Handler))
            if tls is not None:
                server.socket = tls.wrap_socket(server.socket, server_side=True)
            server.requests, server.redirect, server.host = [], redirect, f"127.0.0.1:{server.server_port}"
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
            return server

        yield start


def ask(broker, url):
    return management.ask(parse(broker), url, Names(""), [])


def doctor(*arguments):
    command = [sys.executable, "-m", "dibs", "doctor", "--json", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("broker", "expected"),
    [
        ("amqp://host", "http://host:15672"),
        ("amqp://user:secret@one:5672,two/shop", "http://one:15672"),
        ("amqp://[::1]", "http://[::1]:15672"),
        ("amqps://host", "https://host:15671"),
        ("amqp://host:5673", None),
        ("amqp://host:5671", None),
        ("amqps://host:5672", None),
        ("amqps://host:443", None),
    ],
)
def test_the_address_is_guessed_only_for_standard_ports(broker, expected):
    assert management.standard_url(parse(broker)) == expected


def test_the_doctor_contacts_only_the_address_that_it_was_given(rabbit_node, listen):
    neighbour, api = listen(rabbit_node.port + 10000), listen()

    unasked = json.loads(doctor("--url", rabbit_node.url).stdout)["not_asked"]
    assert neighbour.requests == []
    off = json.loads(doctor("--url", rabbit_node.url, "--management", "off").stdout)["not_asked"]
    given = json.loads(doctor("--url", rabbit_node.url, "--management", f"http://{api.host}").stdout)["not_asked"]

    assert neighbour.requests == []
    assert "policies, clock" in unasked[0]
    assert "--management URL" in unasked[0]
    assert "--management is off" in off[0]
    assert not any("management" in line for line in given)
    assert api.requests[0] == ("/api/queues/%2F", "guest:guest")


@pytest.mark.parametrize(("broker", "cause"), [("amqp://h", "self-signed"), ("amqps://h?cacert={}", "mismatch")])
def test_a_login_is_not_sent_to_a_server_with_a_false_certificate(listen, tmp_path, broker, cause):
    certificate = make_certificate(tmp_path, "api")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    api = listen(tls=context)

    answer = ask(broker.format(certificate), f"https://shop:secret@{api.host}")

    assert cause in answer
    assert "secret" not in answer
    assert api.requests == []


def test_a_login_for_tls_is_not_sent_in_plain_text(listen):
    api = listen()

    answer = ask("amqps://shop:secret@127.0.0.1:1", f"http://{api.host}")

    assert "only over TLS" in answer
    assert api.requests == []


@pytest.mark.parametrize("path", ["/rabbit", "/rabbit/", "/rabbit/api"])
def test_the_url_can_have_its_own_login_and_a_prefix(listen, path):
    api = listen()

    ask("amqps://shop:secret@127.0.0.1:1/shop", f"http://monitor:a%2Fb@{api.host}{path}")

    assert api.requests[0] == ("/rabbit/api/queues/shop", "monitor:a/b")


def test_the_login_follows_no_redirect_and_passes_no_proxy(listen, monkeypatch):
    other = listen()
    api = listen(redirect=f"http://{other.host}/")
    monkeypatch.setenv("http_proxy", f"http://{other.host}")
    monkeypatch.setenv("no_proxy", "")

    answer = ask("amqp://127.0.0.1:1", f"http://monitor:secret@{api.host}")

    assert answer.startswith(f"http://{api.host}: it answered 302")
    assert "secret" not in answer
    assert (len(api.requests), other.requests) == (1, [])


@pytest.mark.parametrize("url", ["", "host:15672", "http://user:secret/x@host", "http://user:1/secret@host"])
def test_an_invalid_address_is_refused_without_showing_it(url):
    ran = doctor("--url", "memory://", "--management", url)

    assert ran.returncode == 2
    assert "must be off, or a URL" in ran.stderr
    assert "secret" not in ran.stderr
