"""Requests that make no sense: each is answered with 4xx and a line that says why, and nothing of it is logged."""

import logging
import socket
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest

from dibs import Dibs
from dibs.model.message import now_ms
from tests.dashboard.scenes import Scene, busy
from tests.dashboard.serving import served
from tests.support.dashboard_forms import token_of


@pytest.mark.parametrize(
    "path",
    [
        "/jobs?status=odd",
        "/jobs?nothing=1",
        "/jobs?queue=%00",
        "/?span=1y",
        "/job",
        "/jobs?since=2h",
        "/dead?since=2h",
        "/dead?since=1&since=2&x=%ff",
        "/nowhere",
        "/static/../site.py",
        "/static/%2e%2e/site.py",
        "/static/nothing.js",
        "/act",
    ],
)
def test_an_address_that_is_none_is_refused(scene: Scene, path: str, caplog: pytest.LogCaptureFixture) -> None:
    busy(scene)

    with served(scene.app) as dashboard, caplog.at_level(logging.WARNING):
        answer = httpx.get(dashboard.url + path, trust_env=False, timeout=60)

    assert 400 <= answer.status_code < 500, answer.status_code
    assert "Traceback" not in answer.text
    assert not [record for record in caplog.records if record.name != "dibs.rabbitmq"]


@pytest.mark.parametrize("after", ["somewhere", "9" * 23, "9" * 5000])
def test_a_place_that_no_list_leads_to_is_refused(tmp_path: Path, after: str) -> None:
    with closing(Dibs(f"sqlite:///{tmp_path}/queue.db")) as app, served(app) as dashboard:
        app.queue("mail")
        app.send("mail", "hello")

        answer = httpx.get(f"{dashboard.url}/jobs?after={after}", trust_env=False, timeout=60)

    assert answer.status_code == 400


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"", 400),
        (b"do=pause", 400),
        (b"do=explode+x", 400),
        (b"do=cancel", 400),
        (b"do=replay", 400),
        (b"do=drop-all&since=2h&sure=1&asked=1&count=1", 400),
        (b"do=drop-all&sure=1", 400),
        (b"do=drop-all&sure=1&asked=now&count=1", 400),
        (b"do=drop&letter=without-tab&sure=1", 400),
        (b"\xff\xfe\x00", 400),
        (b"do=pause+x&" + b"a=1&" * 3000, 400),
        (b"do=" + b"x" * 1_100_000, 413),
    ],
)
def test_a_form_that_is_none_is_refused(scene: Scene, body: bytes, status: int) -> None:
    with (
        served(scene.app) as dashboard,
        httpx.Client(base_url=dashboard.url, trust_env=False, timeout=60) as client,
    ):
        token = token_of(client.get("/queues").text)
        if body[:1] != b"\xff":
            body += b"&token=" + token.encode()
        answer = client.post("/act", content=body, headers={"content-type": "application/x-www-form-urlencoded"})

    assert answer.status_code == status
    assert "Traceback" not in answer.text


def test_nothing_is_dropped_where_more_fits_than_was_asked_about(scene: Scene) -> None:
    busy(scene)
    (dead,) = [info.dead for info in scene.broker.queues() if info.dead]

    with (
        served(scene.app) as dashboard,
        httpx.Client(base_url=dashboard.url, trust_env=False, timeout=60) as client,
    ):
        form = {"do": "drop-all", "sure": "1", "asked": str(now_ms() + 1000), "count": str(dead - 1)}
        answer = client.post("/act", data={**form, "token": token_of(client.get("/queues").text)})

    assert answer.status_code == 400
    assert "more dead letters match now than you confirmed" in answer.text
    assert [info.dead for info in scene.broker.queues() if info.dead] == [dead]


@pytest.mark.parametrize(
    "sent",
    [
        b"\x16\x03\x01\x02\x00\x01\x00",
        b"GET\r\n\r\n",
        b"LOOK AT ME\r\n\r\n",
        b"POST /act HTTP/1.1\r\nHost: localhost\r\nContent-Length: -5\r\n\r\n",
        b"GET /" + b"x" * 100_000 + b" HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 20_000 + b"\r\n",
    ],
)
def test_bytes_that_are_no_request_are_refused(scene: Scene, sent: bytes, caplog: pytest.LogCaptureFixture) -> None:
    with served(scene.app) as dashboard, caplog.at_level(logging.ERROR):
        where = urlsplit(dashboard.url)
        with socket.create_connection((where.hostname, where.port), timeout=20) as line:
            try:
                line.sendall(sent)
                got = line.recv(4096)
            except ConnectionError:
                got = b""  # it had heard enough
        after = httpx.get(dashboard.url, trust_env=False, timeout=60)

    assert got == b"" or b" 4" in got.splitlines()[0]
    assert after.status_code == 200
    assert not [record for record in caplog.records if record.name != "dibs.rabbitmq"]
