"""`Dibs(password=…)`: each new connection gets the present password, also the supervisor's."""

import secrets
import socket
import threading
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from dibs import AccessRefused, BadOption, Dibs
from dibs.brokers.rabbitmq.queues.consumer import outcomes
from dibs.client.state import state_of
from dibs.errors import BrokerUnavailable
from dibs.outcome import Done
from dibs.worker.frames import LoginAnswer, LoginBegun, pack
from dibs.worker.supervisor.logins import ExecutorLogin, LoginChannel
from tests.support.proxy import Proxy
from tests.support.waiting import TIMEOUT, receive, until
from tests.support.workers import Worker

APP = """
import os, pathlib, time
from dibs import Dibs

def password():
    with open("callers", "a") as callers:
        print(os.getpid(), file=callers)
    return pathlib.Path("password").read_text()

app = Dibs(password=password, namespace=os.environ["NAMESPACE"])

@app.task(name="busy")
def busy():
    pathlib.Path("started").touch()
    while not os.path.exists("go"):
        time.sleep(0.01)
    return "done"
"""


class Login:
    """A user whose password changes, behind a proxy that cuts its connections."""

    def __init__(self, url, change):
        parts = urlsplit(url)
        self.proxy = Proxy(parts.port)
        self.url = parts._replace(netloc=f"{parts.username}:stale@127.0.0.1:{self.proxy.port}").geturl()
        self.password = parts.password
        self._change = change

    def rotate(self):
        self.password += "+"
        self._change(self.password)
        self.proxy.cut()


@pytest.fixture
def postgres_login(postgres_world):
    with postgres_world.node.role("IN ROLE app") as user:
        name = user.partition(":")[0]
        login = Login(
            postgres_world.url_for(user=user), lambda new: postgres_world.sql(f"ALTER ROLE {name} PASSWORD '{new}'")
        )
        with login.proxy:
            yield login


@pytest.fixture
def rabbitmq_login(rabbit_node):
    name = f"u{secrets.token_hex(4)}"
    with rabbit_node.user(name, configure=".*", write=".*", read=".*") as url:
        login = Login(url, lambda new: rabbit_node._call_users("change_password", name, new))
        with login.proxy:
            yield login


@pytest.fixture(params=["postgres", "rabbitmq"])
def login(request):
    return request.getfixturevalue(f"{request.param}_login")


@pytest.mark.parametrize("flags", [(), ("--preload",)])
def test_a_busy_worker_reconnects_with_the_new_password_and_its_supervisor_runs_no_user_code(login, tmp_path, flags):
    (tmp_path / "shop.py").write_text(APP)
    (tmp_path / "password").write_text(f"{login.password}\n")
    env = {"DIBS_URL": login.url, "NAMESPACE": f"n{secrets.token_hex(4)}"}
    app = Dibs(login.url, password=lambda: login.password, namespace=env["NAMESPACE"])
    busy = app.task(name="busy")(lambda: None)
    arguments = ("shop:app", "-p", "1", *flags)
    with (
        closing(app),
        Worker(*arguments, directory=tmp_path / "logs", env=env, cwd=tmp_path) as worker,
    ):
        busy.enqueue()
        until((tmp_path / "started").exists)

        (tmp_path / "password").write_text(f"{login.password}+\n")
        (tmp_path / "callers").write_text("")
        login.rotate()
        until((tmp_path / "callers").read_text)
        later = busy.enqueue()
        (tmp_path / "go").touch()

        assert later.result(TIMEOUT) == "done"
        assert set(map(int, (tmp_path / "callers").read_text().split())) == set(worker.executors)
        assert login.password not in worker.log


@pytest.mark.parametrize(
    ("password", "said"), [(lambda: {}["TOKEN"], "KeyError: 'TOKEN'"), (lambda: b"x", "a str, not bytes")]
)
def test_a_failing_function_is_named(login, password, said):
    with closing(Dibs(login.url, password=password)) as app, pytest.raises(AccessRefused, match=said):
        app.task(name="any")(lambda: None).enqueue()


def test_a_fixed_password_is_refused_without_being_shown():
    with pytest.raises(BadOption, match=r"^password must be a function[^\d]*$"):
        Dibs("memory://", password="hunter2")


@pytest.mark.parametrize(
    ("url", "is_used"),
    [
        (None, True),
        ("postgresql://u@direct/db", True),
        ("postgresql://u:own@other/db", False),
        ("sqlite:///x", False),
    ],
)
def test_another_url_gets_the_function_only_if_it_lacks_a_password(url, is_used):
    app = Dibs("postgresql://u:stale@pooled/db", password=lambda: "token")

    assert (state_of(app).connection.locate(url).login is not None) == is_used


def test_the_last_login_serves_while_no_executor_answers_and_a_late_answer_is_skipped():
    ours, theirs = socket.socketpair()
    channels = []
    login = ExecutorLogin(lambda: channels)
    with ours, theirs:
        with pytest.raises(BrokerUnavailable):
            login()
        channels.append(LoginChannel(ours))

        theirs.sendall(pack([LoginBegun(1), LoginAnswer({"password": "first"})]))
        found = [login(), login()]
        theirs.sendall(pack([LoginBegun(2), LoginAnswer({"password": "late"})]))
        theirs.sendall(pack([LoginBegun(3), LoginAnswer({"password": "third"})]))
        found.append(login())

    assert [each["password"] for each in found] == ["first", "first", "third"]


def test_the_last_login_serves_while_the_function_fails(caplog):
    ours, theirs = socket.socketpair()
    channels = [LoginChannel(ours)]
    login = ExecutorLogin(lambda: channels)
    failure = LoginAnswer({}, "The vault is sealed.")
    with ours, theirs:
        for number, answer in enumerate([failure, LoginAnswer({"password": "first"}), failure, failure], 1):
            theirs.sendall(pack([LoginBegun(number), answer]))

        with pytest.raises(AccessRefused, match="sealed"):
            login()
        assert [login()["password"] for _ in range(3)] == ["first"] * 3

    assert caplog.text.count("sealed") == 1


@pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)
def test_an_outcome_waits_for_the_refused_login_of_the_publishing_connection(world, monkeypatch):
    monkeypatch.setattr(outcomes, "_TIMEOUT", 0.05)
    is_outdated, refusals = threading.Event(), []

    def password():
        if is_outdated.is_set():
            refusals.append(1)
            return "outdated"
        return "guest"

    with closing(Dibs(world.url, password=password, namespace=world.namespace)) as app:
        job = app.task(name="any")(lambda: None).enqueue()
        consumer = app.broker.consume(["default"], limit=1)
        (delivery,) = receive(consumer, 1)
        is_outdated.set()
        publishing = app.broker._producer().link
        publishing.post(publishing._connection.abort)
        until(lambda: refusals)

        consumer.settle([(delivery, Done(result=b"7"))])
        until(lambda: len(refusals) >= 4)
        monkeypatch.setattr(outcomes, "_TIMEOUT", 2.0)
        is_outdated.clear()

    assert world.open().ledger.endings([job.id])[job.id].result == b"7"
