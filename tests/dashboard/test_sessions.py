"""How a session begins with the printed link, and how a logout ends it in every process."""

import signal
from contextlib import closing

import httpx
import pytest
from playwright.sync_api import expect

from dibs.dashboard.marks import Mark, Marks
from dibs.dashboard.source import DataSource
from dibs.errors import BrokerUnavailable, LedgerUnavailable, StoreUnusable
from tests.cli.conftest import Shell
from tests.dashboard.looking import eye
from tests.dashboard.serving import TOKEN, client_of, opened, started
from tests.support.dashboard_forms import token_of
from tests.support.worlds import open_app

#: All processes are behind one address.
HOST = {"host": "dibs.example"}
EVENTS = {"accept": "text/event-stream"}


def log_in(client):
    """Start a new session, and return the headers of a request with a copy of its cookies."""
    client.cookies.clear()
    client.headers.update(HOST)
    client.post("/login", data={"token": token_of(client.get("/login").text), "secret": TOKEN})
    return HOST | {"cookie": "; ".join(f"{name}={value}" for name, value in client.cookies.items())}


def log_out(client):
    return client.post("/logout", data={"token": token_of(client.get("/login").text)})


def failing(error):
    def fail(*_):
        raise error

    return fail


def test_the_printed_link_logs_in_and_its_token_goes_nowhere_else(browser, tmp_path):
    shell = Shell(tmp_path)
    shell.make_dead("boom")

    with (
        started(shell) as (process, link),
        started(shell) as (_, other_link),
        eye(browser, locale="en") as tab,
    ):
        url, token = link.split("/login?token=")
        refused = [httpx.get(url + path, trust_env=False, timeout=60).status_code for path in ("/dead", "/metrics")]
        requests = []
        tab.page.on("request", lambda request: requests.append(request))  # noqa: PLW0108 -- Playwright sets an attribute
        page = tab.open(other_link.replace(other_link.partition("/login")[0], url))
        expect(page.get_by_text("Open the link")).to_be_visible()
        assert page.url == f"{url}/login?back=/"
        tab.check_access()

        tab.open(link)
        assert page.url == f"{url}/"
        assert token not in page.content() + str(page.context.cookies())
        tab.open(other_link)
        page.get_by_role("button", name="Log out").click()
        expect(page.get_by_label("Token")).to_be_visible()
        assert "ValueError: boom" in tab.open(f"{url}/dead").content()
        assert [each.url for each in requests if token in each.url + str(each.headers)] == [link]
        process.send_signal(signal.SIGINT)
        logged = "".join(process.communicate())

    assert refused == [401, 401]
    assert token not in logged


def test_a_logout_ends_the_stream_of_a_copy_and_the_link_still_works(tmp_path):
    shell = Shell(tmp_path)
    shell.make_empty()

    with started(shell) as (_, link), opened(link) as client, opened(link) as copy:
        copy.cookies = client.cookies
        client.get(link)
        with copy.stream("GET", "/dead", headers=EVENTS) as events:
            lines = events.iter_lines()
            next(line for line in lines if line == "event: news")
            log_out(client)
            shell.make_dead("boom")
            rest = "".join(lines)
        client.get(link)

        assert "boom" not in rest
        assert [each.get("/dead").status_code for each in (copy, client)] == [401, 200]


def test_a_lasting_token_is_not_accepted_in_an_address(scene):
    with client_of(scene.app, token=TOKEN) as client:
        answer = client.get("/login", params={"token": TOKEN}, follow_redirects=True)

    assert (answer.status_code, answer.url.query) == (401, b"")


def test_two_tunnels_to_one_port_have_their_own_cookies(scene):
    with client_of(scene.app, token=TOKEN) as client:
        for port in (5555, 5556):
            client.get("/login", headers={"host": f"localhost:{port}"})

        assert len(client.cookies) == 2


def test_a_logout_ends_one_session_in_every_process(shared_world):
    with (
        open_app(shared_world) as app,
        open_app(shared_world) as other_app,
        client_of(app, token=TOKEN) as client,
        client_of(other_app, token=TOKEN) as other,
    ):
        app.task(name="mail")(failing).enqueue(1)
        stays, leaves = log_in(client), log_in(client)
        before = other.get("/queues", headers=leaves).status_code

        answers = [log_out(client).status_code for _ in range(2)]

        with client_of(app, token=TOKEN) as restarted:
            for process in (client, other, restarted):
                assert [process.get("/queues", headers=each).status_code for each in (stays, leaves)] == [200, 401]
        assert (before, answers, app.control.audit()) == (200, [303, 303], [])


def test_a_command_without_an_app_shows_no_mark_in_the_audit(tmp_path):
    shell = Shell(tmp_path)
    shell.make_empty()

    with closing(shell.open()) as app, client_of(app, token=TOKEN) as client:
        log_in(client)
        assert log_out(client).status_code == 303

    assert "mark" not in shell.ok("audit", "--json").out


def test_a_logout_that_the_broker_refuses_holds_in_its_process_and_says_so(scene, monkeypatch):
    monkeypatch.setattr(type(scene.broker), "record_action", failing(StoreUnusable("It is read-only.")))

    with client_of(scene.app, token=TOKEN) as client:
        copy = log_in(client)

        assert "could not record it" in log_out(client).text
        assert client.get("/queues", headers=copy).status_code == 401


@pytest.mark.parametrize(("error", "is_shown"), [(BrokerUnavailable, False), (LedgerUnavailable, True)])
def test_a_session_waits_for_a_broker_that_may_know_of_a_logout(scene, monkeypatch, error, is_shown):
    scene.send("invoices")
    monkeypatch.setattr(type(scene.broker.ledger), "mark", failing(error("It is gone.")))

    with client_of(scene.app, token=TOKEN, polling=True) as client:
        log_in(client)
        answers = [client.get("/queues"), client.get("/queues", headers=EVENTS), client.get("/metrics")]

    assert [("invoices" in each.text, "It is gone." in each.text) for each in answers] == [
        (is_shown, not is_shown)
    ] * 3


def test_a_mark_that_has_left_the_memory_is_read_from_the_broker(scene, monkeypatch):
    monkeypatch.setattr("dibs.dashboard.marks._MOST", 1)
    marks = Marks(DataSource(scene.app, hides_arguments=False))
    first, second = (Mark(2**42, name) for name in "ab")

    assert all(marks.put(mark, "ended") for mark in (first, second))

    assert (marks.is_known(first), marks.get(first)) == (False, "ended")
