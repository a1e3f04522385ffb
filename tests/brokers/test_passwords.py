"""No error, frame or log record has the broker's password."""

import asyncio
import contextlib
import logging
import re
import socket
import subprocess
import sys

import pytest

from dibs import BadOption, BadURL, Dibs, DibsError
from tests.support.proxy import Proxy
from tests.support.telltale import PASSWORD, Watcher, leaks

SCHEMES = ["postgresql", "amqp"]


@pytest.fixture(autouse=True)
def watched_logs(caplog):
    watcher = Watcher()
    for name in ("dibs", "pika", "psycopg"):
        caplog.set_level(logging.DEBUG, name)
    logging.getLogger().addHandler(watcher)
    yield
    logging.getLogger().removeHandler(watcher)
    assert watcher.leaks == []


@pytest.fixture
def closed_port():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield unused.getsockname()[1]


def greet():
    pass


def assert_calls_fail_safely(app):
    task = app.tasks.get("greet") or app.task(name="greet")(greet)
    calls = [task.enqueue, lambda: asyncio.run(task.aenqueue()), lambda: app.job("1").result(0.1), app.control.queues]
    app.use(patience=0.2)
    with contextlib.closing(app):
        for call in calls:
            with pytest.raises(DibsError) as raised:
                call()
            assert leaks(raised.value) == []


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://u:{}@h?sslmod=require",
        "postgresql://h?password={}&schema=pg_x",
        "postgresql://h?sslpassword={}&notify=no",
        "postgresql://u:a/{}@h",
        "postgresql://u:{}",
        "amqp://u:{}@h:port",
        "amqps://u:a@h?{}&key=@h",
        "amqp://u:{}%40@h?heartbeat=0",
        "redis://:{}@h",
        "u:{}@h",
    ],
)
def test_a_bad_url_is_refused_without_its_password(url, monkeypatch):
    url = url.format(PASSWORD)
    monkeypatch.setenv("DIBS_URL", url)

    for call in (lambda: Dibs(url), lambda: Dibs("memory://").use(url), Dibs().task(name="greet")(greet).enqueue):
        with pytest.raises(BadURL) as raised:
            call()
        assert leaks(raised.value) == []


@pytest.mark.parametrize(
    "options",
    [{"nonsense": 1}, {"broker": f"amqp://u:{PASSWORD}@h"}, {"keep_dead": -1}, {"password": PASSWORD}],
    ids=list,
)
def test_a_bad_option_of_the_app_is_refused_without_the_password(options):
    with pytest.raises((TypeError, BadOption)) as raised:
        Dibs(f"amqp://u:{PASSWORD}@h", **options)

    assert leaks(raised.value) == []


def test_a_bad_option_of_an_embedded_worker_is_refused_without_the_password():
    app = Dibs(f"amqp://u:{PASSWORD}@h.invalid")

    for options in ({"slots": object()}, {"import_path": "missing:app"}):
        with pytest.raises(DibsError) as raised, app.worker(**options):
            pass
        assert leaks(raised.value) == []


def test_the_error_that_the_caller_is_handling_keeps_its_variables():
    def fail(kept):
        raise KeyError

    try:
        fail(kept=1)
    except KeyError as error:
        with pytest.raises(BadURL):
            Dibs("nonsense")
        frame = error.__traceback__.tb_next.tb_frame

    assert frame.f_locals["kept"] == 1


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://u:{password}%40@127.0.0.1:{port}",
        "postgresql://127.0.0.1:{port}?password={password}&sslpassword={password}",
        "postgresql://u:{password}@127.0.0.1:{port}?sslmode=requier",
        "postgresql://u:{password}@127.0.0.1:{port}?connect_timeout=soon",
        "amqp://u:{password}@127.0.0.1:{port}",
        "amqps://u:{password}@127.0.0.1:{port}?cacert=missing.pem",
    ],
)
def test_a_failure_to_connect_has_no_password(url, closed_port, monkeypatch):
    monkeypatch.setenv("DIBS_URL", url.format(password=PASSWORD, port=closed_port))

    assert_calls_fail_safely(Dibs())


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize("given", [PASSWORD, PASSWORD.encode(), f"{PASSWORD}\udce9"], ids=["str", "bytes", "latin"])
def test_an_error_has_no_password_of_the_apps_function(scheme, given, closed_port):
    assert_calls_fail_safely(Dibs(f"{scheme}://u@127.0.0.1:{closed_port}", password=lambda: given))


@pytest.mark.parametrize("scheme", SCHEMES)
def test_the_error_for_an_unknown_host_has_no_password(scheme, monkeypatch):
    def look_up(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)

    assert_calls_fail_safely(Dibs(f"{scheme}://u:{PASSWORD}@db.invalid"))


@pytest.mark.parametrize("scheme", SCHEMES)
def test_the_error_for_a_silent_server_has_no_password(scheme):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        app = Dibs(f"{scheme}://u:{PASSWORD}@127.0.0.1:{silent.getsockname()[1]}", handover_timeout=0.2)
        with contextlib.closing(app), pytest.raises(DibsError) as raised:
            app.task(name="greet")(greet).enqueue()

    assert leaks(raised.value) == []


def test_an_interrupted_login_has_no_password(closed_port, monkeypatch):
    def interrupt(parameters):
        raise KeyboardInterrupt

    monkeypatch.setattr("psycopg.conninfo._parse_conninfo", interrupt)

    with pytest.raises(KeyboardInterrupt) as raised:
        Dibs(f"postgresql://u:{PASSWORD}@127.0.0.1:{closed_port}").broker.queues()

    assert leaks(raised.value) == []


def assert_an_outage_is_safe(url, proxy):
    app = Dibs(url)
    app.task(name="greet")(greet).enqueue()
    proxy.refuse()
    proxy.cut()
    assert_calls_fail_safely(app)


def test_the_refusals_and_an_outage_of_postgresql_have_no_password(postgres_world):
    server = postgres_world.node
    with server.role("SUPERUSER", password=PASSWORD) as user, Proxy(server.port) as proxy:
        for url in (
            server.url(user=f"{user}x"),
            server.url("missing", user=user),
            f"{server.url(user=user)}?ssl=true",
        ):
            assert_calls_fail_safely(Dibs(url))
        assert_an_outage_is_safe(postgres_world.url_for(user=user, port=proxy.port), proxy)


def test_the_refusals_and_an_outage_of_rabbitmq_have_no_password(rabbit_node):
    with (
        rabbit_node.user("teller", configure=".*", write=".*", read=".*", password=PASSWORD) as url,
        Proxy(rabbit_node.port) as proxy,
    ):
        for wrong in (url.replace("@", "x@"), f"{url}missing", url.replace("amqp", "amqps")):
            assert_calls_fail_safely(Dibs(wrong))
        assert_an_outage_is_safe(url.replace(f":{rabbit_node.port}/", f":{proxy.port}/"), proxy)


REPORTING = """
import json, os, sys
import sentry_sdk
from sentry_sdk.transport import Transport
from dibs import Dibs

class ToOutput(Transport):
    def capture_envelope(self, envelope):
        print("event", json.dumps(envelope.get_event()), flush=True)

sentry_sdk.init("http://k@127.0.0.1/1", transport=ToOutput, attach_stacktrace=True, auto_enabling_integrations=False)
app = Dibs()

@app.task
def greet():
    pass

@app.on_start
def start():
    sentry_sdk.capture_message("started")

@app.on_enqueue
def fail(job):
    raise ValueError(sys.argv[-1])
"""


@pytest.mark.parametrize("command", ["worker shop:app -p 1 --burst", "enqueue shop:app.greet"])
def test_a_command_shows_and_reports_no_password(command, closed_port, tmp_path):
    (tmp_path / "shop.py").write_text(REPORTING)
    url = f"postgresql://u:{PASSWORD}@127.0.0.1:{closed_port}?sslmode=requier"
    words = [sys.executable, "-m", "dibs", *command.split(), "--url", url]

    ran = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert "postgresql://u:***@" in ran.stderr
    assert PASSWORD not in ran.stderr
    frames = re.findall(r'"vars": \{.*?"in_app"', ran.stdout)
    assert frames
    assert [frame for frame in frames if PASSWORD in frame] == []
