"""Seeded random steps on every broker, against a plain list of jobs that follows the documented rules."""

import itertools
import random
from contextlib import closing
from dataclasses import dataclass

import pytest

from dibs import Dead, Done, Released, RetryIn
from tests.conformance.gated import Shop

pytestmark = pytest.mark.rules

QUEUES = ("default", "other")


@dataclass
class Modelled:
    id: str
    task: str
    queue: str
    unique: tuple | None
    limit: int | None
    priority: int
    status: str
    delivery: object = None
    #: The queues of all its calls, once one was merged.
    queues: tuple = ()
    is_retry: bool = False


class Model:
    def __init__(self, shop, seed):
        self.shop = shop
        self.random = random.Random(seed)
        self.consumers = {"default": shop.consumer, "other": shop.consume("other")}
        #: Oldest first.
        self.jobs = []
        self.allowed = 1
        #: Growing, so that the order of due times does not depend on the clock.
        self.delays = itertools.count(3600, 60)
        self.starts = self.merges = 0

    def select(self, *statuses):
        return [job for status in statuses for job in self.jobs if job.status == status]

    def pick(self, *statuses):
        return self.random.choice(self.select(*statuses) or [None])

    def has_room(self, job):
        running = self.select("running")
        if job.unique and any(other.unique == job.unique for other in running):
            return False
        return not job.limit or sum(other.limit == job.limit for other in running) < self.allowed

    def enqueue(self):
        choice = self.random.choice
        task, key, note = choice(["unique", "skipping", "limited", "both"]), choice([1, 2]), choice([1, 2])
        queue, priority, delay = choice(QUEUES), choice([0, 4, 4, 9]), choice([None, None, None, next(self.delays)])
        call = getattr(self.shop, task).using(queue=queue, priority=priority, delay=delay).enqueue(key, note)
        unique = None if task == "limited" else (task, key)
        candidates = self.select("ready", "delayed", "running" if task == "skipping" else None)
        if (job := next((job for job in candidates if unique and job.unique == unique), None)) is None:
            limit = {"limited": key, "both": note}.get(task)
            self.jobs.append(Modelled(call.id, task, queue, unique, limit, priority, "delayed" if delay else "ready"))
            return
        if job.status != "running":
            job.priority, job.status = max(job.priority, priority), job.status if delay or job.is_retry else "ready"
            job.queues += (job.queue, queue)
        self.shop.has_merged(call, job)
        self.merges += 1

    def receive(self):
        queue, started = self.random.choice(QUEUES), []
        room = self.random.choice([1, 1, 3])
        for job in sorted(self.select("ready"), key=lambda job: -job.priority):
            if queue in (job.queue, *job.queues) and len(started) < room and self.has_room(job):
                job.status, job.queue = "running", queue
                started.append(job)
        self.starts += len(started)
        consumer = self.consumers[queue]
        if self.shop.app.broker.capabilities.pushes_deliveries:
            got = [self.shop.start(job, on=consumer) for job in started]
        else:
            got = consumer.receive(room) + consumer.receive(0)
        assert [each.message.id for each in got] == [job.id for job in started]
        for job, delivery in zip(started, got, strict=True):
            job.delivery = delivery

    def settle(self):
        if job := self.pick("running"):
            again = job.delivery.message.after_failure("failed")
            ends = [(Done(), "done")] * 4 + [(Dead("failed", ""), "dead"), (Released(), "ready")]
            ends += [(RetryIn(0, again), "ready"), (RetryIn(next(self.delays), again), "delayed")]
            outcome, job.status = self.random.choice(ends)
            self.consumers[job.queue].settle([(job.delivery, outcome)])
            if isinstance(outcome, RetryIn):
                job.is_retry = True
                self.jobs.sort(key=lambda other: other is job)

    def cancel(self):
        if job := self.pick("ready", "delayed"):
            self.shop.app.job(job.id).cancel()
            job.status = "cancelled"

    def replay(self):
        if job := self.pick("dead"):
            self.shop.until(lambda: self.shop.app.control.replay(job.id, queue=job.queue) == 1)
            job.status, job.is_retry = "ready", False
            self.jobs.sort(key=lambda other: other is job)

    def purge(self):
        if self.shop.app.broker.capabilities.pushes_deliveries and any(job.queues for job in self.select("ready")):
            return  # a delivery that its consumer declined may have changed the queue of such a job
        purged = [job for job in self.select("ready") if job.queue == "other"]
        assert self.shop.app.control.purge("other") == len(purged)
        self.jobs = [job for job in self.jobs if job not in purged]

    def override(self):
        self.allowed = self.random.choice([1, 2, 3])
        self.shop.app.broker.gate.override("api", self.allowed)
        self.shop.until(lambda: self.shop.info("api").allowed == self.allowed)

    def agrees(self):
        report, expected = self.shop.app.broker.gate.report(), {}
        for column, status in enumerate(("running", "ready", "delayed")):
            for job in self.select(status):
                for name in filter(None, (job.unique and job.task, job.limit and "api")):
                    expected.setdefault(name, [0, 0, 0])[column] += 1
        counts = {each.name: [each.running, each.waiting, each.delayed] for each in report.limits if each.keys}
        blocked = sum(not self.has_room(job) for job in self.select("ready"))
        return (counts, sum(report.blocked.values())) == (expected, blocked)


@pytest.mark.parametrize("seed", [1, 2])
def test_the_broker_agrees_with_the_model(app, seed):
    with closing(Shop(app)) as shop:
        model = Model(shop, seed)
        steps = [model.enqueue, model.receive, model.settle, model.cancel, model.replay, model.override, model.purge]
        count = 150 if app.broker.capabilities.pushes_deliveries else 600

        for step in model.random.choices(steps, weights=[30, 30, 25, 4, 4, 3, 1], k=count):
            step()
            shop.until(model.agrees)

    assert min(model.starts, model.merges) > count / 30
