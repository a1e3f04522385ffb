"""An app with unique and limited tasks, and consumers that hold their jobs by hand."""

from dibs import Done, Limit, RetryIn, Unique, UnknownJob
from dibs.outcome import Dead
from tests.conformance.asking import snapshot
from tests.support.waiting import receive, receive_nothing, until

API = Limit("api", running=1)


def work(key, note=None):
    return note


class Shop:
    def __init__(self, app):
        self.app = app
        app.queue("other")
        self.plain = app.task(name="plain")(work)
        self.unique = app.task(name="unique", unique="key")(work)
        self.skipping = app.task(name="skipping", unique=Unique(by="key", while_running="skip"))(work)
        self.limited = app.task(name="limited", limit=API.by("key"))(work)
        self.both = app.task(name="both", unique="key", limit=API.by("note"))(work)
        self.consumers = []
        self._holders = {}
        self.consumer = self.consume()

    def task(self, name, **options):
        return self.app.task(name=name, **options)(work)

    def consume(self, queue="default", **limits):
        consumer = self.app.broker.consume([queue], limit=16)
        self.consumers.append(consumer)
        consumer.declare_limits(limits)
        return consumer

    def stop(self, consumer):
        self.consumers.remove(consumer)
        consumer.close()

    def close(self):
        for consumer in self.consumers[::-1]:
            self.stop(consumer)

    def start(self, *jobs, on=None):
        """Receive exactly these jobs, and return the first delivery."""
        consumer = on or self.consumer
        got = receive(consumer, len(jobs))
        consumer.receive(0)
        assert sorted(each.message.id for each in got) == sorted(job.id for job in jobs)
        self._holders |= {each.message.id: (consumer, each) for each in got}
        return got[0]

    def end(self, job, outcome=None):
        consumer, delivery = self._holders.pop(job.id)
        consumer.settle([(delivery, outcome or Done(b"null"))])

    def start_next(self, on=None):
        """Receive one job, and return its message."""
        consumer = on or self.consumer
        (delivery,) = receive(consumer, 1)
        consumer.receive(0)
        self._holders[delivery.message.id] = (consumer, delivery)
        return delivery.message

    def fail(self, job, delay, **options):
        """End a run with a retry."""
        _, delivery = self._holders[job.id]
        self.end(job, RetryIn(delay, delivery.message.after_failure("failed"), **options))

    def catch_up(self):
        """Wait until the gate has read the calls that were made so far."""
        self.task(name := f"marker{len(self.app.tasks)}", unique=True).using(delay=3600).enqueue(0)
        self.has(name, delayed=1)

    def starts_nothing(self, on=None):
        consumer = on or self.consumer
        within = 0.2 if self.app.broker.capabilities.pushes_deliveries else 0.005
        return receive_nothing(consumer, within=within) and not consumer.receive(0)

    def until(self, condition):
        until(lambda: not any(consumer.receive(0) for consumer in self.consumers) and condition())

    def find(self, name):
        return [each for each in self.app.broker.gate.report().limits if each.name == name]

    def info(self, name):
        """Wait until a limit is listed. A busy RabbitMQ can count no consumer, and the report is then empty."""
        found = []
        until(lambda: found.extend(self.find(name)) or found)
        return found[0]

    def counts(self, name):
        return next(((info.running, info.waiting, info.delayed) for info in self.find(name)), (0, 0, 0))

    def has(self, name, running=0, waiting=0, delayed=0):
        self.until(lambda: self.counts(name) == (running, waiting, delayed))

    def has_merged(self, call, job):
        def leads_there():
            try:
                return self.app.job(call.id).info().id == job.id
            except UnknownJob:
                return False

        self.until(leads_there)


def fill(shop):
    """Make jobs of every status, and return the id of one that waits for its retry."""
    tagged = shop.task("tagged", tags="key")
    done, dead, retried, running, holder = *map(tagged.enqueue, (1, 1, 1, 2)), shop.limited.enqueue(1)
    broken = shop.plain.prepare(1)
    shop.plain.enqueue(broken.output)
    shop.start(done, dead, retried, running, holder, broken)
    shop.end(done)
    shop.end(dead, Dead("failed", "failed"))
    shop.end(broken, Dead("failed", "other"))
    shop.fail(retried, 3600)
    shop.consumer.show(snapshot("host:1", *(delivery for _, delivery in shop._holders.values())))
    shop.limited.enqueue(1), shop.limited.using(delay=3600).enqueue(1)
    tagged.using(queue="other").enqueue(tagged.using(queue="other").prepare(12).output)
    tagged.using(queue="other", delay=0.001).enqueue(1)
    return retried.id
