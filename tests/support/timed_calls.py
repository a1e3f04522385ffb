"""The calls that take a timeout, and the check that they keep it while the broker does not answer."""

import asyncio
import threading
from concurrent.futures import Future

from dibs import BrokerBusy, BrokerUnavailable, Dibs, ResultPending
from dibs.process import threads
from tests.support.waiting import TIMEOUT

AWAY = BrokerUnavailable, BrokerBusy
TIMED = {
    "result": (lambda app: app.job("waiting").result(0.1), ResultPending),
    "result at once": (lambda app: app.job("waiting").result(0), AWAY),
    "aresult": (lambda app: asyncio.run(app.job("waiting").aresult(0.1)), ResultPending),
    "aresult at once": (lambda app: asyncio.run(app.job("waiting").aresult(0)), AWAY),
    "jobs": (lambda app: app.jobs(timeout=0.1), AWAY),
    "ajobs": (lambda app: asyncio.run(app.ajobs(timeout=0.1)), AWAY),
}


def make_app(world, url):
    app = Dibs(url, namespace=getattr(world, "namespace", ""), handover_timeout=4 * TIMEOUT)
    app.task(name="work")(lambda: None)
    return app


def begin(call, *arguments):
    future = Future()
    threading.Thread(target=threads.resolve, args=(future, lambda: call(*arguments)), daemon=True).start()
    return future


def assert_timeouts_hold(app):
    calls = {name: begin(call, app) for name, (call, _) in TIMED.items()}
    for name, (_, expected) in TIMED.items():
        assert isinstance(calls[name].exception(TIMEOUT), expected), name
