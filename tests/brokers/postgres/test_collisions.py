"""Seeded collisions of claims, against a plain list of jobs that follows the documented rules."""

import random
from collections import Counter, defaultdict
from contextlib import closing
from dataclasses import dataclass
from typing import NamedTuple

import pytest

from dibs import Done, Limit, RetryIn
from tests.brokers.postgres.gate_races import open_shop_fixture, race_fixture  # noqa: F401
from tests.brokers.postgres.lockstep import Actor, Lockstep

#: In ms: how long a move and a pause last.
MOVE, PAUSE = 20, 1500
#: The share of an interval by which a key may catch up on late starts.
CATCHING_UP = 0.022


class Rule(NamedTuple):
    name: str
    running: int | None = None
    #: The ms after a start of cost 1.
    interval: int = 0
    burst: int = 1
    is_shared: bool = False
    is_ordered: bool = False
    has_costs: bool = False

    def to_limit(self):
        rate = {"rate": 1, "per": self.interval / 1000, "burst": self.burst} if self.interval else {}
        limit = Limit(self.name, running=self.running, ordered=self.is_ordered, **rate)
        limit = limit if self.is_shared else limit.by("key")
        return limit.cost("note") if self.has_costs else limit


UNIQUE, EACH, SHARED = Rule("unique", running=1), Rule("each", running=2), Rule("shared", running=4, is_shared=True)
#: A claim commits with its starts only if their intervals add up to a second at most, so both kinds are here.
TASKS = {
    "unique": [UNIQUE],
    "by key": [EACH],
    "shared": [SHARED],
    "several": [Rule("single", running=1), SHARED, Rule("total", interval=100, burst=4, is_shared=True)],
    "bursts": [Rule("bursts", interval=2000, burst=2)],
    "shared rate": [Rule("brisk", interval=200, burst=8, is_shared=True)],
    "costs": [Rule("costs", interval=700, burst=3, has_costs=True)],
    "pauses": [Rule("pauses", running=9)],
    "ordered": [Rule("ordered", running=1, is_ordered=True)],
    "fair": [EACH, Rule("paced", interval=500)],
}


@dataclass(eq=False)
class Modelled:
    task: str
    value: int
    cost: int = 1
    priority: int = 4
    queue: str = "default"
    status: str = "ready"
    due: int = 0
    holder: Actor | None = None
    delivery: object = None

    @property
    def keys(self):
        return [(rule, None if rule.is_shared else self.value) for rule in TASKS.get(self.task, ())]


class Model:
    """A job runs from the return of its claim until its settle begins. During the settle it is "ending"."""

    def __init__(self, shop, steps, seed, queues):
        self.shop, self.steps, self.random = shop, steps, random.Random(seed)
        steps.actors += [Actor(shop.consume(queue), queue) for queue in queues]
        #: By id, oldest first.
        self.jobs = {}
        #: By key: the time and cost of each start, and the end of the pause.
        self.starts, self.pauses = defaultdict(list), defaultdict(int)
        #: By actor: the room of its claim, the lowest priority that it may start, and the outcomes of its settle.
        self.rooms, self.lowest, self.ends = {}, {}, {}
        self.fails = True
        for name, rules in TASKS.items():
            options = {"unique": "key"} if name == "unique" else {"limit": tuple(map(Rule.to_limit, rules))}
            shop.task(f"model {name}".replace(" ", "_"), fair="key" if name == "fair" else None, **options)

    def select(self, *statuses, key=None):
        return [job for job in self.jobs.values() if job.status in statuses and (key is None or key in job.keys)]

    def enqueue(self, jobs):
        calls = []
        for job in jobs:
            if job.task == "unique" and self.select("ready", key=job.keys[0]):
                continue  # it would be merged
            task = self.shop.app.get_task(f"model {job.task}".replace(" ", "_"))
            calls.append(task.using(queue=job.queue, priority=job.priority).prepare(job.value, job.cost))
            self.jobs[calls[-1].id] = job
        self.shop.app.enqueue_many(calls)

    def draw(self, tasks):
        choice = self.random.choice
        task, queue = choice(tasks), choice(self.steps.actors).queue
        value = self.random.randrange(16 if task == "ordered" else 6)
        return Modelled(task, value, choice([1, 1, 3]), choice([0, 4, 4, 4, 4, 4, 9]), queue)

    def find_obstacle(self, job, now, *, is_cautious=False):
        """Return what certainly forbids a start, or with `is_cautious` what may forbid it."""
        for key in job.keys:
            rule, paid = key[0], 0
            if is_cautious and self.select("ending", key=key):
                return "settle"
            if rule.running and len(self.select("running", key=key)) >= rule.running:
                return "running"
            if rule.is_ordered and self.select("ready", "running", key=key)[0] is not job:
                return "order"
            if now < self.pauses[key]:
                return "pause"
            for at, cost in reversed(self.starts[key]) if rule.interval else ():
                paid += cost
                margin = CATCHING_UP * (paid + 1 if is_cautious else -1)
                if now - at < (paid - rule.burst + 1 + margin) * rule.interval:
                    return "rate"
        return "delay" if now < job.due else None

    def startable(self):
        return {job for job in self.select("ready") if not self.find_obstacle(job, self.steps.now, is_cautious=True)}

    def play_round(self, calls=12):
        """Interleave so many calls, until all have returned."""
        steps = self.steps
        while calls or any(actor.call for actor in steps.actors):
            steps.now += MOVE
            before = self.startable()
            movable = [each for each in steps.actors if each.stop or (calls and not each.call)]
            actor = self.random.choice(movable or [None])
            if actor is None:
                steps.wait()
            elif actor.stop:
                actor.is_patient = self.random.random() < 0.7
                steps.resume(actor)
            else:
                calls -= 1
                self.call(actor)
            self.collect()
            for each in steps.actors:
                if each.chosen_at == steps.now:
                    self.lowest[each] = self.lowest_priority(each, before & self.startable())

    def lowest_priority(self, actor, jobs):
        """Return the priority down to which these jobs fill a claim. Jobs that compete for a key count as one."""
        best = defaultdict(int)
        has_rival = any(each.call and each.queue == actor.queue for each in self.steps.actors if each is not actor)
        for job in jobs:
            if job.due and has_rival:
                continue  # the claim that makes a delayed job due hides it until its commit
            if job.keys and job.queue == actor.queue and not actor.is_yielding:
                key = max(job.keys, key=lambda key: key[0].is_shared)
                best[key] = max(best[key], job.priority)
        return max(sorted(best.values(), reverse=True)[self.rooms[actor] - 1 :], default=0)

    def call(self, actor):
        held = [job for job in self.select("running") if job.holder is actor]
        if held and self.random.random() < 0.6:
            self.ends[actor] = ends = [(job, self.end(job)) for job in held]
            self.steps.begin(actor, lambda: actor.consumer.settle([(job.delivery, outcome) for job, outcome in ends]))
        else:
            self.rooms[actor] = room = self.random.choice([1, 1, 2, 3])
            self.lowest[actor] = 0
            self.steps.begin(actor, lambda: actor.consumer.receive(room))

    def end(self, job):
        """Unique jobs fail more often, because only a retry gives their key a second waiting job."""
        job.status = "ending"
        if not self.fails or self.random.random() > (0.7 if job.task == "unique" else 0.2):
            return Done()
        delay = PAUSE if job.task == "pauses" else 0
        job.due = self.steps.now + delay if delay else 0
        return RetryIn(delay / 1000, job.delivery.message.after_failure("failed"), pauses_limit=bool(delay))

    def collect(self):
        """Claims come first, because a pause that returns in the same move has waited for them."""
        returned = [actor for actor in self.steps.actors if actor.call and actor.call.done()]
        for actor in sorted(returned, key=lambda each: each in self.ends):
            got, actor.call = actor.call.result(), None
            if got:
                self.start(actor, got)
            for job, outcome in self.ends.pop(actor, ()):
                job.status = "ready" if isinstance(outcome, RetryIn) else "done"
                if job.status == "ready" and outcome.pauses_limit:
                    self.pauses[job.keys[0]] = max(self.pauses[job.keys[0]], job.due)

    def start(self, actor, deliveries):
        jobs = {self.jobs[each.message.id]: each for each in deliveries}
        assert len(jobs) == len(deliveries) <= self.rooms[actor]
        assert min(job.priority for job in jobs) >= self.lowest[actor]
        for job in sorted(jobs, key=lambda job: job.cost):  # a cost is paid after the start
            assert (job.status, job.queue) == ("ready", actor.queue)
            assert self.find_obstacle(job, jobs[job].granted) is None
            job.status, job.holder, job.delivery = "running", actor, jobs[job]
            for key in job.keys:
                self.starts[key].append((jobs[job].granted, job.cost if key[0].has_costs else 1))

    def drain(self, check=lambda: None):
        self.fails = False
        for _ in range(200):
            if not self.select("ready", "running"):
                return
            self.play_round()
            check()
            if not self.startable():
                self.steps.now += PAUSE
        pytest.fail(f"These jobs never ran: {self.select('ready')}")


@pytest.fixture
def steps(postgres_world, race, open_shop, monkeypatch):
    with closing(Lockstep(postgres_world, race.threads, monkeypatch)) as made:
        yield made


@pytest.fixture(params=[1, 2, 3])
def seed(request):
    return request.param


@pytest.mark.parametrize("kind", ["all", *TASKS])
def test_colliding_claims_break_no_rule_and_run_every_job(open_shop, steps, kind, seed):
    model = Model(open_shop(), steps, seed, ["default"] * 3 + ["other"] * 2)
    tasks = list(TASKS) if kind == "all" else [kind]

    for played in range(100):
        model.enqueue([model.draw(tasks) for _ in range(24 - len(model.select("ready")))])
        model.play_round()
        steps.now += model.random.choice([0, 0, PAUSE])
        if played >= 8 and min(steps.seen[name] for name in ("lost", "busy", "waited", "spares")) >= 2:
            break
    else:
        pytest.fail(f"The claims hardly collided: {steps.seen}")
    model.drain()


def test_colliding_claims_start_jobs_by_priority_and_then_by_age(open_shop, steps, seed):
    model = Model(open_shop(), steps, seed, ["default"] * 5)
    model.enqueue(Modelled("unique", value, priority=model.random.choice([0, 4, 9])) for value in range(60))
    ranked = sorted(model.jobs.values(), key=lambda job: -job.priority)

    def check():
        waits = [job.status == "ready" for job in ranked]
        assert waits == sorted(waits)

    model.drain(check)

    assert steps.seen["spares"] >= 5


def test_colliding_claims_serve_tenants_in_turns(open_shop, steps, seed):
    model = Model(open_shop(), steps, seed, ["default"] * 5)
    model.shop.task("model_turns", fair="key")
    model.enqueue(Modelled("turns", tenant) for tenant in range(4) for _ in range(15))

    def check():
        waiting = Counter(job.value for job in model.select("ready"))
        assert max(waiting.values(), default=0) - min(waiting[tenant] for tenant in range(4)) <= 1

    model.drain(check)

    assert steps.seen["spares"] >= 5
