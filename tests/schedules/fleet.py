"""Real workers of `program.py`, and the proof that their ticks survive kills, a freeze and a deployment."""

import random
import signal
import time
from collections import Counter
from contextlib import ExitStack, closing

from dibs import Dibs
from dibs.model.message import new_id, now_ms
from dibs.schedules.records import tick_id
from tests.schedules.stage import stored
from tests.support.waiting import until
from tests.support.workers import Worker


class Fleet(ExitStack):
    def __init__(self, url, folder):
        super().__init__()
        self.app = self.enter_context(closing(Dibs(url, namespace=f"t{new_id()[-12:]}")))
        self.note = self.app.task(name="tests.schedules.program.note")(lambda: None)
        self.is_rabbitmq = url.startswith("amqp")
        self._folder = folder
        self.runs_file = folder / "runs"
        self.runs_file.write_text("")

    def start(self, schedules="", *arguments, query=""):
        env = {
            "DIBS_URL": self.app.url + query,
            "DIBS_TEST_NAMESPACE": self.app.namespace,
            "DIBS_TEST_FOLDER": str(self._folder),
            "DIBS_TEST_SCHEDULES": schedules,
        }
        command = ("tests.schedules.program:app", "-p", "1", *arguments)
        return self.enter_context(Worker(*command, directory=self._folder / "logs", env=env))

    def runs(self):
        return Counter(self.runs_file.read_text().split())

    def wait_for_ticks(self, *names):
        """Wait until each of these schedules has decided a tick that is in the future now."""
        now = now_ms()

        def has_ticked():
            records = stored(self.app)
            return all(name in records and any(tick.time > now for tick in records[name].ticks) for name in names)

        until(has_ticked)


def owner_of(workers):
    """Return the worker that became the owner last; on SQLite, the first worker."""
    return max(
        workers, key=lambda each: [line for line in each.log.splitlines() if "enqueues the ticks" in line][-1:]
    )


def stop(worker):
    worker.wait_ready().signal(signal.SIGTERM)
    assert worker.wait(60) == 0


def prove(fleet, *, schedules, kills, restart_server=None):
    """Return the ids of the ticks that were due, and how many jobs each id got.

    The queue is paused during the faults, so no job runs twice because its worker was killed.
    """
    dice, steady = random.Random(1), [f"s{number}" for number in range(schedules)]
    common = " ".join(f"{name}:1" for name in steady)
    old, new, query = f"{common} changed:1 removed:1", f"{common} changed:2", "?heartbeat=4" * fleet.is_rabbitmq
    fleet.app.control.pause("default")
    workers = [fleet.start(old, query=query).wait_ready() for _ in range(4)]
    fleet.wait_for_ticks("removed")
    created = {name: record.created for name, record in stored(fleet.app).items()}

    for number in range(kills):
        victim = dice.choice(workers) if number % 2 else owner_of(workers)
        time.sleep(1 - time.time() % 1 + dice.uniform(0, 0.03))  # while the ticks are being enqueued
        if restart_server and number % 8 == 4:
            restart_server()
        victim.kill()
        workers.remove(victim)
        workers.append(fleet.start(old, query=query).wait_ready())
    frozen = owner_of(workers)
    frozen.signal(signal.SIGSTOP)
    time.sleep(2)
    if fleet.is_rabbitmq:  # on SQLite it may hold the write lock
        fleet.wait_for_ticks("removed")
    frozen.signal(signal.SIGCONT)

    before = now_ms()
    fleet.wait_for_ticks("changed", "removed")
    deployed = [fleet.start(new).wait_ready() for _ in range(2)]
    for worker in workers:
        stop(worker)
    until(lambda: "removed" not in stored(fleet.app))
    after = now_ms()
    fleet.wait_for_ticks("changed")
    end = now_ms()
    fleet.wait_for_ticks("changed", *steady)
    for name in ("changed", *steady):
        fleet.app.schedules.pause(name)

    due = set().union(*(_ticks(name, created[name], end) for name in steady))
    due |= _ticks("changed", before, end, 2000)  # both rules have these
    due |= _ticks("changed", created["changed"], before) | _ticks("removed", created["removed"], before)
    fleet.app.control.resume("default")
    until(lambda: due <= fleet.runs().keys())
    until(lambda: not any(queue.ready for queue in fleet.app.broker.queues()))
    for worker in deployed:
        stop(worker)
    runs = fleet.runs()
    assert not runs.keys() & (_ticks("removed", after, end + 2000) | _ticks("changed", after, end) - due)
    return due, runs


def _ticks(name, start, end, interval=1000):
    return {tick_id(name, time) for time in range(end // interval * interval, start, -interval)}
