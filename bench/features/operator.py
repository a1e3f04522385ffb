"""An operator's commands and pages on a large history: `python -m bench.features.operator BROKER [--scale 0.1]`.

A day of 1,000 tasks: a million finished jobs, and 200,000 dead letters with 100,000 different messages. Half of the
letters form one group of errors, one letter has a group of its own, and the others form one group per task. The
outcomes are recorded by a consumer, ten minutes at a time, with dibs' clock set back.
"""

import argparse
import json
import os
import select
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from unittest import mock

from bench.features.workers import dibs_worker, running
from bench.servers import Servers
from bench.system import Store
from dibs import Dibs
from dibs.brokers.contract import Consumer
from dibs.ledger.statistics import MINUTE
from dibs.model.message import Delivery, Message, new_id, now_ms
from dibs.outcome import Dead, Done, Outcome, Run
from dibs.testing.clock import Clock
from tests.support.waiting import until

_DONE, _DEAD, _TASKS, _MESSAGES = 1_000_000, 200_000, 1000, 100_000
_BATCHES, _BATCH_MS = 144, 10 * MINUTE
_QUEUES = ["orders", "mail", "exports", "upkeep"]
_STORES = {"sqlite": Store.SQLITE, "postgresql": Store.POSTGRESQL, "rabbitmq": Store.RABBITMQ}
_DIBS = [sys.executable, "-m", "dibs"]
_TRACEBACK = """\
Traceback (most recent call last):
  File "/srv/shop/tasks.py", line 48, in {function}
    response = provider.post("/v3/messages", json=payload)
               ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^
  File "/srv/venv/lib/python3.11/site-packages/provider/client.py", line 212, in post
    raise self._error_for(response)
{kind}: 503 Service Unavailable (request id {request:032x})
"""
#: Those that change something come last.
_COMMANDS = """\
errors
errors --from 2d
errors --from 13h --to 12h
tasks
tasks --from 1d
tasks --from 30d
jobs --from 13h --to 12h
jobs --error {large}
jobs --error {single}
dead list
dead list --error {large}
dead list --error {single}
queues
status orders
stack {hung}
audit
pause --task shop.task7 --for 2h
resume --task shop.task7
retry --task shop.task7
dead replay --error {small} --per-second 20 --yes
dead drop --error {single} --yes"""
_PAGES = """\
/
/?from=1d
/errors
/errors?from=2d
/tasks
/tasks?from=1d
/tasks?from=30d
/jobs?error={large}
/jobs?error={single}
/dead
/dead?error={large}
/dead?error={single}"""

app = Dibs()


@app.task(name="hang", queue="slow")
def hang() -> None:
    """Runs until its worker is killed."""
    time.sleep(3600)


def main() -> None:
    """Fill a private broker, and print the time of each command and of each page's first request."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("broker", choices=_STORES)
    parser.add_argument("--scale", type=float, default=1.0, help="the share of the jobs and dead letters")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, closing(Servers(Path(folder))) as servers, closing(app):
        os.environ["XDG_CACHE_HOME"] = folder  # for RabbitMQ's index
        url = servers.fresh_url(_STORES[options.broker], Path(folder))
        began = time.monotonic()
        fill(url, options.scale)
        print(f"Filled in {time.monotonic() - began:.0f} s. Target: 1,000 ms for each answer.", flush=True)
        measure(url)


def fill(url: str, scale: float) -> None:
    """Record a day's jobs."""
    clock, total = Clock(), round((_DONE + _DEAD) * scale)
    first = now_ms() - _BATCHES * _BATCH_MS
    clock.set(first)
    with ExitStack() as stack:
        stack.enter_context(mock.patch("dibs.model.message.clock", clock))
        stack.enter_context(mock.patch("dibs.brokers.postgres.clock.ServerClock.observe"))  # it would correct it
        broker = stack.enter_context(closing(Dibs(url))).broker
        consumer = stack.enter_context(closing(broker.consume(_QUEUES, limit=10_000)))
        for batch in range(_BATCHES):
            numbers = range(total * batch // _BATCHES, total * (batch + 1) // _BATCHES)
            clock.set(start := first + batch * _BATCH_MS)
            jobs = [_job(number, start) for number in numbers]
            broker.send([message for message, _ in jobs])
            outcomes = {message.id: outcome for message, outcome in jobs}
            deliveries = _receive(consumer, len(jobs))
            clock.set(start + _BATCH_MS)
            consumer.settle([(each, outcomes[each.message.id]) for each in deliveries])


def measure(url: str) -> None:
    """Print the times. A command's time includes the start of Python."""
    app.use(url)
    began = time.monotonic()
    job = hang.enqueue()
    app.jobs(limit=1)
    print(f"The first reading, which builds RabbitMQ's index, took {time.monotonic() - began:.1f} s.")
    with dibs_worker("bench.features.operator:app", url):
        until(lambda: bool(app.jobs(status="running").jobs))
        names = {"hung": job.id} | _group_ids(url)
        token = os.urandom(16).hex()
        with _dashboard(url, token) as address:
            for page in _PAGES.splitlines():
                request = urllib.request.Request(address + page.format(**names))
                request.add_header("Authorization", f"Bearer {token}")
                with _timed(page), urllib.request.urlopen(request) as answer:
                    answer.read()
        for command in ["--version", *_COMMANDS.splitlines()]:
            if not command.startswith("retry") or app.broker.capabilities.counts_held:
                with _timed(f"dibs {command}"):
                    _dibs(url, command.format(**names))


def _job(number: int, start: int) -> tuple[Message, Outcome]:
    letter, place = divmod(number, (_DONE + _DEAD) // _DEAD)
    started = start + number * 104_729 % (_BATCH_MS - 4000)
    run = Run(started, started + 5 + number * 7919 % 3000)
    outcome: Outcome = Done(b"null", None, run)
    task = (number - letter) % _TASKS
    if place == 0:
        task, kind = (0, "TimeoutError") if letter % 2 else (letter // 2 % _TASKS, "ConnectionError")
        kind = kind if letter else "LookupError"
        error = _TRACEBACK.format(function=f"task{task}", kind=kind, request=letter % _MESSAGES)
        outcome = Dead("failed", error, run=run)
    body = b'{"args":[%d],"kwargs":{}}' % number
    queue = _QUEUES[task % len(_QUEUES)]
    return Message(
        id=new_id(), task=f"shop.task{task}", queue=queue, body=body, enqueued=start, keep=7 * 86_400
    ), outcome


def _receive(consumer: Consumer, count: int) -> list[Delivery]:
    deliveries = consumer.receive(count)
    while len(deliveries) < count:
        select.select([consumer], [], [], min(consumer.timeout() or 0.01, 1))
        deliveries += consumer.receive(count - len(deliveries))
    return deliveries


def _group_ids(url: str) -> dict[str, str]:
    groups = json.loads(_dibs(url, "errors --from 2d --limit 2000 --json"))["groups"]
    kinds = {"large": "TimeoutError", "small": "ConnectionError", "single": "LookupError"}
    return {name: next(each["id"] for each in groups if each["exception"] == kind) for name, kind in kinds.items()}


def _dibs(url: str, command: str) -> str:
    ran = subprocess.run(
        [*_DIBS, *command.split()], env=os.environ | {"DIBS_URL": url}, capture_output=True, check=False
    )
    if ran.returncode:
        raise RuntimeError(f"dibs {command} failed: {ran.stderr.decode()}")
    return ran.stdout.decode()


@contextmanager
def _dashboard(url: str, token: str) -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]

    def is_up() -> bool:
        with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    env = {"DIBS_URL": url, "DIBS_DASHBOARD_TOKEN": token}
    with running([*_DIBS, "dashboard", "--bind", f"127.0.0.1:{port}"], env):
        until(is_up)
        yield f"http://127.0.0.1:{port}"


@contextmanager
def _timed(name: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"{name:58} {1000 * (time.monotonic() - began):6.0f} ms", flush=True)


if __name__ == "__main__":
    main()
