"""The round trips to PostgreSQL that a web request pays for, counted on the wire."""

import math
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers.postgres import shared_session
from tests.support.postgres_node import PostgresNode
from tests.support.proxy import Proxy
from tests.support.waiting import until

REQUESTS = 50
LARGE = "x" * 200_000


def echo(text: str) -> str:
    return text


@pytest.fixture
def proxy(postgres_server):
    with Proxy(postgres_server.port) as started:
        yield started


@pytest.fixture
def app(postgres_world, proxy, monkeypatch):
    monkeypatch.setattr(shared_session, "_TRUST", math.inf)
    with closing(Dibs(postgres_world.url_for(port=proxy.port))) as opened:
        opened.task(name="plain")(echo)
        opened.task(name="unique", unique="text")(echo)
        opened.task(name="dotted", queue="mail.out")(echo)
        yield opened


def finished(app, proxy, task, text):
    job = app.tasks[task].enqueue(text)
    app.drain()
    until(lambda: not proxy.connections)  # a goodbye that is still on its way would count as a round trip
    job.status()  # it connects again
    return job


def counted(proxy, action):
    before = proxy.round_trips
    return action(), proxy.round_trips - before


def at_once(app, proxy, request, waiting):
    """Make the requests while the connection is in use. Return their answers and their round trips."""
    before = proxy.round_trips
    with ThreadPoolExecutor(REQUESTS) as pool, app.broker._engine.session():
        answers = [pool.submit(request, number) for number in range(REQUESTS)]
        until(lambda: len(waiting) == REQUESTS)
    return [each.result() for each in answers], proxy.round_trips - before


@pytest.mark.parametrize("task", ["plain", "unique", "dotted"])
def test_a_status_and_a_result_by_id_take_one_round_trip_each(app, proxy, task):
    job = app.job(finished(app, proxy, task, "text").id)

    assert counted(proxy, job.status) == ("done", 1)
    assert counted(proxy, job.result) == counted(proxy, lambda: job.result(0)) == ("text", 1)


def test_the_id_of_a_merged_call_costs_no_more(app, proxy):
    app.tasks["unique"].enqueue("text")
    app.enqueue_many([call := app.tasks["unique"].prepare("text")])
    finished(app, proxy, "plain", "")

    assert counted(proxy, app.job(call.id).status) == ("done", 1)
    assert counted(proxy, app.job(call.id).result) == ("text", 1)


def test_a_status_downloads_no_arguments_and_no_result(app, proxy):
    done, waiting = finished(app, proxy, "plain", LARGE), app.tasks["plain"].enqueue(LARGE)
    before = proxy.passed["to the client"]

    assert (done.status(), waiting.status()) == ("done", "ready")
    assert proxy.passed["to the client"] - before < 2000


@pytest.mark.parametrize(("method", "answer"), [("status", "done"), ("result", "text")])
def test_concurrent_reads_share_one_round_trip(app, proxy, method, answer):
    read = getattr(app.job(finished(app, proxy, "plain", "text").id), method)

    found = at_once(app, proxy, lambda _: read(), app.broker._engine._reads._waiting.get())

    assert found == ([answer] * REQUESTS, 1)


def test_concurrent_unique_enqueues_share_the_three_round_trips_of_one(app, proxy):
    task = app.tasks["unique"]
    task.enqueue("first")
    _, alone = counted(proxy, lambda: task.enqueue("second"))
    waiting = app.broker._engine._producer._keyed.get().waiting

    jobs, together = at_once(app, proxy, lambda number: task.enqueue(str(number)), waiting)

    assert (len({job.id for job in jobs}), alone, together) == (REQUESTS, 3, 3)


@pytest.mark.postgres
def test_a_first_enqueue_with_tls_and_a_password_takes_ten_round_trips():
    with PostgresNode() as node, node.role("SUPERUSER") as login, Proxy(node.port) as proxy:
        key, certificate = node.directory / "key.pem", node.directory / "certificate.pem"
        request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test"
        subprocess.run([*request.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
        shutil.chown(key, node.directory.owner())
        with closing(Dibs(node.url(user=login))) as earlier:
            earlier.task(echo).enqueue("creates the schema")
        url = node.url(user=login, port=proxy.port) + "?sslmode=require"

        with node.configured(ssl="on", ssl_key_file=key, ssl_cert_file=certificate), closing(Dibs(url)) as app:
            app.task(echo).enqueue("text")

            assert proxy.round_trips <= 10
