"""In an outage, the timeout of an async call counts from the call, although it first waits for a thread."""

import asyncio
import math
import socket
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from dibs import BrokerBusy, BrokerError, BrokerUnavailable, Dibs, HandoverUncertain, UnknownJob
from dibs.client import backlog
from dibs.process import deadlines, threads
from tests.support.timed_calls import begin
from tests.support.waiting import TIMEOUT, job


@pytest.fixture
def clock(monkeypatch):
    """The backlog's time, which only the test moves."""
    clock = SimpleNamespace(now=1.0)
    monkeypatch.setattr(backlog, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def taking(clock, seconds, error=None):
    def call():
        clock.now += seconds
        if error is not None:
            raise error

    return call


def time_left():
    return deadlines.limited(math.inf)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (BrokerUnavailable("away"), BrokerUnavailable),
        (BrokerBusy("locked"), BrokerBusy),
        (HandoverUncertain("no answer", ids=["1"]), BrokerUnavailable),
        (HandoverUncertain("no answer", ids=["1"]), BrokerBusy),
    ],
)
def test_a_call_gets_what_the_calls_before_it_have_left(clock, error, expected):
    calls = backlog.Backlog()
    first, late = calls.from_now(taking(clock, 1000, error), 1000), calls.from_now(time_left, 1000)
    patient = calls.from_now(time_left, 3000)
    with pytest.raises(type(error)):
        first()

    with pytest.raises(expected, match="waited for 1000 s behind others"):
        late()
    assert 1000 < patient() <= 2000


@pytest.mark.parametrize("error", [None, UnknownJob("gone", id="a")])
def test_a_wait_behind_calls_that_get_answers_does_not_count(clock, error):
    calls = backlog.Backlog()
    first, second = calls.from_now(taking(clock, 1000, error), 30), calls.from_now(time_left, 30)
    begin(first).exception(TIMEOUT)

    assert second() == math.inf


def test_one_failure_in_a_long_backlog_fails_no_other_call(clock):
    calls = backlog.Backlog()
    slow, refused, last = (
        calls.from_now(call, 300) for call in (taking(clock, 1000), taking(clock, 1, BrokerBusy("")), time_left)
    )
    slow()
    begin(refused).exception(TIMEOUT)

    assert 200 < last() <= 299


def test_an_outage_before_the_call_does_not_count(clock):
    calls = backlog.Backlog()
    begin(calls.from_now(taking(clock, 1000, BrokerBusy("")), 30)).exception(TIMEOUT)
    later = calls.from_now(time_left, 30)
    clock.now += 1000

    assert later() == math.inf


CALLS = {
    "aenqueue": lambda app: app.tasks["work"].using(priority=1).aenqueue(),
    "aenqueue_many": lambda app: app.aenqueue_many([app.tasks["work"].prepare()]),
    "astatus": lambda app: app.job("a").astatus(),
    "ainfo": lambda app: app.job("a").ainfo(),
    "acancel": lambda app: app.job("a").acancel(),
    "aresult": lambda app: app.job("a").aresult(0),
    "ajobs": lambda app: app.ajobs(timeout=5),
    "control": lambda app: app.control.aqueues(),
    "schedules": lambda app: app.schedules.aget("a"),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_calls_whose_time_is_over_do_not_ask_the_broker(clock, monkeypatch, call):
    monkeypatch.setattr(threads, "_MOST", 1)
    for name in ("_POOL", "_TIMED_POOL"):
        monkeypatch.setattr(threads, name, threads.PerProcess(lambda: threads.Pool("test", is_daemon=True)))
    app, all_wait, asked = Dibs("memory://"), threading.Event(), []
    app.task(name="work")(lambda: None)

    def connect(_):
        asked.append(all_wait.wait(TIMEOUT))
        clock.now += 30
        raise BrokerUnavailable("away")

    async def main():
        waiting = asyncio.gather(*(call(app) for _ in range(5)), return_exceptions=True)
        await asyncio.sleep(0)
        all_wait.set()
        return await waiting

    monkeypatch.setattr("dibs.client.connection.LazyBroker._connect", connect)

    assert [isinstance(error, BrokerUnavailable) for error in asyncio.run(main())] == [True] * 5
    assert asked == [True]


@pytest.mark.parametrize("scheme", ["postgresql", "amqp"])
def test_a_send_keeps_what_is_left_of_its_time(scheme, monkeypatch):
    monkeypatch.setattr(deadlines, "_ANSWER", 0.1)
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        closing(Dibs(f"{scheme}://a:b@127.0.0.1:{silent.getsockname()[1]}/c", handover_timeout=9 * TIMEOUT)) as app,
    ):
        sending = begin(deadlines.within, 0.1, lambda: app.broker.send([job("a")]))

        assert isinstance(sending.exception(TIMEOUT), BrokerError)


def test_a_password_function_does_not_wait_behind_the_calls_that_need_it(rabbit_node, monkeypatch):
    monkeypatch.setattr(threads, "_MOST", 1)
    monkeypatch.setattr(threads, "_POOL", threads.PerProcess(lambda: threads.Pool("test", is_daemon=True)))
    with closing(Dibs(rabbit_node.url, namespace="password", password=lambda: "guest")) as app:
        work = app.task(name="work")(lambda: None)

        assert asyncio.run(work.aenqueue()).id
