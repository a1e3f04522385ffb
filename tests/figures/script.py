"""An hour in the shop, with real workers. `advance` moves the clock of all processes, or does nothing."""

import json
import time
from collections import Counter

from dibs import Cron
from tests.support.waiting import until

ROUNDS = 12
#: The runs of one round.
_RUNS = {"resize": 7, "ping": 2, "send": 3, "refresh": 1, "reindex": 1, "flaky": 2, "charge": 1, "poll": 2, "plan": 1}


class Hour:
    """The script and its diary. It asks dibs only whether it may go on."""

    def __init__(self, shop, start_worker, advance):
        self.shop, self.control = shop, shop.app.control
        self.start_worker, self.advance = start_worker, advance
        self.expected = Counter()
        #: The jobs that are left, by queue and state.
        self.left = Counter()
        self.expired = 0
        self.actions = Counter()

    @property
    def runs(self):
        return [json.loads(line) for line in (self.shop.FOLDER / "diary").read_text().split("\n")[:-1]]

    def count(self, **fields):
        return sum(fields.items() <= run.items() for run in self.runs)

    def play(self):
        (self.shop.FOLDER / "diary").touch()
        self.worker = self.start_worker("v1")
        self.shop.app.schedules.put("yearly", Cron("0 0 29 2 *"), self.shop.ping.prepare())
        for number in range(ROUNDS):
            self._round(number)
            if number == ROUNDS // 2:
                self._kill()
            self.advance(240)
        self._operate()
        self._leave_a_backlog()

    def _act(self, action, *arguments):
        getattr(self.control, action)(*arguments)
        self.actions[action] += 1

    def _pause(self, queue):
        """On RabbitMQ, a worker learns of a pause a moment later, and then unsubscribes."""
        self._act("pause", queue)
        broker = self.shop.app.broker
        if broker.capabilities.pushes_deliveries:
            until(lambda: not broker.queues([queue], only=True)[0].consumers)

    def _wait(self, **runs):
        self.expected.update(runs)
        until(lambda: Counter(run["task"] for run in self.runs) >= self.expected)
        until(lambda: not self.shop.app.jobs(status=["ready", "running", "pending"]).jobs)

    def _round(self, number):
        shop = self.shop
        calls = [shop.resize.prepare(each) for each in range(4)]
        calls += [each.prepare() for each in (shop.ping, shop.poll, shop.plan, *[shop.send] * 3)]
        shop.app.enqueue_many([*calls, shop.flaky.prepare(number)])
        shop.app.enqueue_many([each.using(delay=1).prepare() for each in [shop.refresh] * 3])
        shop.app.enqueue_many([shop.reindex.prepare() for _ in range(3)])
        shop.resize.enqueue(shop.resize.prepare(0).output)
        shop.resize.using(delay=86_400).enqueue(0).cancel()
        shop.app.schedules.run("yearly")
        self.letter = shop.charge.enqueue()
        self.left["default", "dead"] += 1
        self._wait(**_RUNS)

    def _export(self, name):
        job = self.shop.export.enqueue(name)
        until((self.shop.FOLDER / f"{name}-in-{self.worker.pid}").exists)
        return job

    def _kill(self):
        self._export("lost")
        self.killed, self.worker = self.worker, self.start_worker("v2")
        self.wait_for_sums()
        until(lambda: len(self.control.workers()) == 2)
        self.killed.kill()
        (self.shop.FOLDER / "lost").touch()
        self._wait(export=1)

    def wait_for_sums(self):
        """A worker stores its sums a second late, and loses them if it is killed before."""
        until(lambda: sum(each.runs for each in self.control.tasks().tasks) >= len(self.runs))

    def _operate(self):
        shop = self.shop
        self._act("replay", self.letter.id)
        self._wait(charge=1)
        until(lambda: self.letter.status() == "dead")
        self._act("drop", self.letter.id)
        shop.resize.enqueue(shop.charge.prepare().output)  # stalls, and takes the dropped letter's place
        self._wait(charge=1)
        self._pause("default")
        shop.app.enqueue_many([shop.resize.prepare(each) for each in range(5)])
        self._act("purge", "default")
        shop.resize.enqueue(0).cancel()
        shop.resize.enqueue(shop.resize.prepare(0).output).cancel()
        shop.resize.using(expires=0.001).enqueue(0)
        time.sleep(0.01)
        self.expired += 1
        self.left["default", "dead"] += 1
        self._act("resume", "default")
        self._wait()

    def _leave_a_backlog(self):
        shop = self.shop
        self._export("endless")
        self._pause("mail")
        later = shop.resize.using(queue="mail", delay=86_400)
        shop.app.enqueue_many([shop.send.prepare() for _ in range(7)] + [later.prepare(0) for _ in range(50)])
        shop.resize.using(queue="mail", delay=0.2).enqueue(0)  # no worker makes it ready
        self.left.update({("default", "running"): 1, ("mail", "ready"): 8, ("mail", "delayed"): 50})
