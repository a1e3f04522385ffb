"""Seeded random steps with order, rates, costs, pauses and debouncing, against a plain list of jobs, on every broker.

Waits last either a moment or for hours, so the model needs no clock. It allows any order of turns.
"""

import random
from collections import Counter
from contextlib import closing
from dataclasses import dataclass

import pytest

from dibs import Dead, Done, Limit, Released, Unique, UnknownJob
from dibs.model.message import now_ms
from tests.conformance.gated import Shop
from tests.support.waiting import until

pytestmark = pytest.mark.rules

HOUR, BURST = 3600, 4
#: The burst of the limit whose jobs cost their call's number.
BUDGET = 40
#: Each task has the name of its first limit.
OPTIONS = {
    "ordered": {"limit": Limit("ordered", ordered=True).by("key"), "fair": "note"},
    "rated": {"limit": Limit("rated", rate=1, per=HOUR, burst=BURST, running=2).by("key"), "fair": "key"},
    "costly": {"limit": Limit("costly", rate=400, per=400 * HOUR, burst=BUDGET, running=2).by("key").cost("note")},
    "joint": {
        "limit": (
            Limit("joint", running=1).by("key"),
            Limit("joint total", running=2),
            Limit("joint costs", rate=400, per=400 * HOUR, burst=BUDGET).by("key").cost("note"),
        )
    },
    "debounced": {"unique": Unique(by="key", debounce=0.001)},
}


@dataclass
class Modelled:
    id: str
    #: The task, and the value of `key`.
    key: tuple
    note: int
    priority: int
    status: str
    #: It was replayed, and no call has been merged into it since.
    is_replay: bool = False


class Model:
    def __init__(self, shop, seed):
        self.shop = shop
        self.random = random.Random(seed)
        self.tasks = {name: shop.task(name, **options) for name, options in OPTIONS.items()}
        #: In the order of their enqueues and replays.
        self.jobs = []
        self.starts, self.costs = Counter(), Counter()
        self.paused = set()
        self.calls = self.merges = 0

    def select(self, *statuses, key=None):
        return [job for job in self.jobs if job.status in statuses and key in {None, job.key}]

    def pick(self, *statuses):
        return self.random.choice(self.select(*statuses) or [None])

    def may_start(self, job):
        running = len(self.select("running", key=job.key))
        if job.key in self.paused:
            return False
        if job.key[0] == "ordered":
            return job is self.select("running", "ready", "delayed", key=job.key)[0]
        if job.key[0] == "joint":
            total = sum(other.key[0] == "joint" for other in self.select("running"))
            return not running and total < 2 and self.costs[job.key] < BUDGET
        if job.key[0] == "costly":
            return running < 2 and self.costs[job.key] < BUDGET
        return running < 2 and self.starts[job.key] < BURST if job.key[0] == "rated" else not running

    def enqueue(self):
        """Later calls have other keys, because pauses and rates close a key for the rest of the test."""
        self.calls += 1
        choice = self.random.choice
        task, value, priority = choice(list(OPTIONS)), self.calls // 30 + choice([0, 1]), choice([0, 4, 4, 9])
        delay = None if task == "debounced" else choice([None] * 7 + [HOUR])
        call = self.tasks[task].using(priority=priority, delay=delay).enqueue(value, self.calls)
        if task == "debounced" and (waiting := self.select("ready", "delayed", key=(task, value))):
            self.shop.until(lambda: self.find_merged(call, waiting))
            job = self.find_merged(call, waiting)
            job.note, job.priority, job.is_replay = self.calls, max(job.priority, priority), False
            self.merges += 1
            merged_at = now_ms()
            until(lambda: now_ms() > merged_at + 3)
        else:
            self.jobs.append(Modelled(call.id, (task, value), self.calls, priority, "delayed" if delay else "ready"))

    def pass_on(self):
        """The waiting jobs of a debounced key all have the newest arguments among them."""
        waiting = [job for job in self.select("ready", "delayed") if job.key[0] == "debounced" and not job.is_replay]
        for job in waiting:
            job.note = max(other.note for other in waiting if other.key == job.key)

    def find_merged(self, call, jobs):
        try:
            target = self.shop.app.job(call.id).info().id
        except UnknownJob:
            return None
        return next((job for job in jobs if job.id == target), None)

    def receive(self):
        allowed = {job.id: job for job in self.select("ready") if self.may_start(job)}
        if not allowed:
            assert self.shop.app.broker.capabilities.pushes_deliveries or self.shop.starts_nothing()
            return
        if len(self.select("running")) < 8:
            message = self.shop.start_next()
            job = allowed[message.id]
            assert message.json()["args"] == [job.key[1], job.note]
            assert job.priority == max(other.priority for other in allowed.values())
            job.status = "running"
            self.starts[job.key] += 1
            self.costs[job.key] += job.note

    def settle(self):
        if not (job := self.pick("running")):
            return
        match self.random.choice(["done"] * 8 + ["dead", "released", "retry", "retry", "later", "pause"]):
            case "done" | "dead" as status:
                self.shop.end(job, Done() if status == "done" else Dead("failed", ""))
                job.status = status
            case "released" if job.key[0] not in {"rated", "costly", "joint"}:  # a broker may count that start
                self.shop.end(job, Released())
                job.status = "ready"
            case "later" | "pause" as end:
                pauses = end == "pause" and job.key[0] != "debounced"
                self.shop.fail(job, HOUR, pauses_limit=pauses)
                job.status = "delayed"
                self.paused |= {job.key} if pauses else set()
            case _:
                self.shop.fail(job, 0)
                job.status = "ready"

    def cancel(self):
        if job := self.pick("delayed") if self.random.randrange(2) else self.pick("ready"):
            self.shop.app.job(job.id).cancel()
            job.status = "cancelled"

    def replay(self):
        if job := self.pick("dead"):
            self.shop.until(lambda: self.shop.app.control.replay(job.id) == 1)
            job.status, job.is_replay = "ready", True
            self.jobs.sort(key=lambda other: other is job)

    def agrees(self):
        expected = {}
        for column, status in enumerate(("running", "ready", "delayed")):
            for job in self.select(status):
                expected.setdefault(job.key[0], [0, 0, 0])[column] += 1
        if "joint" in expected:
            expected["joint total"] = expected["joint costs"] = expected["joint"]
        limits = self.shop.app.broker.gate.report().limits
        counts = {each.name: [each.running, each.waiting, each.delayed] for each in limits}
        paused = sum(each.paused_keys for each in limits)
        return {name: row for name, row in counts.items() if any(row)} == expected and paused >= len(
            self.paused_in_use()
        )

    def paused_in_use(self):
        return self.paused & {job.key for job in self.select("running", "ready", "delayed")}


def test_the_broker_agrees_with_the_model(app):
    with closing(Shop(app)) as shop:
        model = Model(shop, seed=1)
        steps = [model.enqueue, model.receive, model.settle, model.cancel, model.replay]
        count = 120 if app.broker.capabilities.pushes_deliveries else 300

        for step in model.random.choices(steps, weights=[30, 32, 28, 6, 4], k=count):
            step()
            model.pass_on()
            shop.until(model.agrees)

    assert model.starts.total() > count / 10
    assert model.merges
    assert any(task == "joint" for task, _ in model.starts)
    assert any(task == "costly" and cost >= BUDGET for (task, _), cost in model.costs.items())
