"""A shop whose task `sync` changes its options, and workers of each version that reconcile by hand."""

from dibs import Dibs, Limit, Unique
from dibs.app import make_runner
from dibs.limit import check_limits
from dibs.model.message import now_ms
from dibs.schedules.registrations import Registration
from tests.conformance.gated import Shop, work
from tests.conformance.saving import long_work
from tests.support.waiting import until

HOUR = 3600
ONE = Limit("one", running=1)
SKIP = Unique(by="key", while_running="skip")
SLOW = Limit("export", rate=1, per=HOUR)


class Deployments(Shop):
    def __init__(self, app):
        super().__init__(app)
        self._started = now_ms()

    def produce(self, **options):
        """Return the task as a producer with these options has it."""
        self.app.tasks.pop("sync", None)
        return self.task("sync", **options)

    def deploy(self, name="sync", *, guard=None, queues=("default",), other_tasks=(), **options):
        """Start a worker with these options. It receives the jobs from now on."""
        self._started += 1000
        limits = check_limits(options["limit"]) if options.get("limit") else ()
        self.consumers.append(consumer := self.app.broker.consume(list(queues), limit=16))
        consumer.declare_limits({limit.name: limit._terms.compact() for limit in limits})
        self.consumer = consumer
        return Worker(consumer, self._started, name, options, guard, queues, other_tasks)

    def run(self, count):
        """Run jobs one by one, and return their ids."""
        started = []
        for _ in range(count):
            started.append(self.start_next())
            self.end(started[-1])
        return ids(started)


class Worker:
    def __init__(self, consumer, started, name, options, guard=None, queues=("default",), other_tasks=()):
        code = Dibs("memory://")
        code.task(name=name, **options)(work)
        for other in other_tasks:
            code.task(name=other)(work)
        member = Registration(started=started, queues=tuple(queues), catalog=code.schedules._pack_catalog())
        self.revise = make_runner(code).revise_waiting
        self.consumer = consumer
        self.reconciler = consumer.reconcile(member)
        self.batches = []
        self.guard = guard

    def take(self):
        """Wait for a batch."""
        count = len(self.batches)
        until(lambda: self._poll() or len(self.batches) > count)
        return self.batches[-1]

    def store(self, batch):
        revised, standing = self.revise(batch), self.reconciler.standing
        self.reconciler.store(self.guard.choose(batch, revised, standing) if self.guard else revised)

    def step(self):
        if batch := self._poll():
            self.store(batch)

    def until(self, condition):
        until(lambda: self.step() or condition())

    def catch_up(self):
        self.until(lambda: self.reconciler.is_caught_up)
        return self

    def _poll(self):
        self.consumer.receive(0)
        if batch := self.reconciler.take():
            self.batches.append(batch)
        return batch


def ids(jobs):
    return [job.id for job in jobs]


class LongJobs(Deployments):
    def task(self, name, **options):
        return self.app.task(name=name, **options)(long_work)

    def deploy(self, **options):
        """Start a worker that derives the same keys as the producers, which depend on the app."""
        worker = super().deploy(**options)
        self.produce(**options)
        worker.revise = make_runner(self.app).revise_waiting
        return worker


def block(shop, keys, **options):
    """Return jobs that wait for an hour."""
    task = shop.produce(limit=SLOW, **options)
    task.enqueue("first")
    shop.run(1)
    jobs = [task.enqueue(key, number) for number, key in enumerate(keys)]
    shop.has("export", waiting=len(jobs))
    assert shop.starts_nothing()
    return jobs
