"""Real workers on PostgreSQL whose claims collide, and the check of what their tasks have recorded."""

import itertools
from collections import Counter, defaultdict
from contextlib import ExitStack, closing

from tests.support.colliding_app import BURST, QUEUES, RATE, SHARED, make_app
from tests.support.evidence import events
from tests.support.waiting import until
from tests.support.workers import Worker, is_alive

_PROGRAM = "tests.support.colliding_app"
#: Seconds for a step. Behind a pooler, the jobs of a killed worker can keep their keys for two leases.
_PATIENCE = 180
_KEYS, _URGENT = 3, 60
# A stall bunches and reorders the starts that tasks record. So the server notes between which times each was granted.
_RECORD_GRANTS = """
CREATE TABLE public.grants (task text, queue text, earliest bigint, latest bigint);
CREATE FUNCTION public.record_grant() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    INSERT INTO public.grants SELECT task, NEW.queue, NEW.started, ceil(extract(epoch FROM clock_timestamp()) * 1000)
    FROM dibs.dibs_calls WHERE seq = NEW.seq;
    RETURN NULL;
END $$;
CREATE TRIGGER record_grant AFTER UPDATE ON dibs.dibs_states
FOR EACH ROW WHEN (OLD.state <> 2 AND NEW.state = 2) EXECUTE FUNCTION public.record_grant()
"""


class CollidingFleet(ExitStack):
    def __init__(self, world, folder, url=None):
        super().__init__()
        self._world, self._folder, self._url = world, folder, url or world.url
        self._app = self.enter_context(closing(make_app(self._url)))
        self._app.broker.queues()  # installs the schema
        world.sql(_RECORD_GRANTS)
        self._numbers = itertools.count()
        #: The jobs that must run, as their tasks name them.
        self._expected = set()
        self._waves = 0
        self._queues = itertools.cycle(QUEUES)

    def start(self):
        """Start a worker. Workers serve the queues in turn."""
        env = {"DIBS_URL": self._url, "DIBS_TEST_FOLDER": str(self._folder)}
        arguments = f"{_PROGRAM}:app", "-p", "1", "-c", "2", "--queue", next(self._queues)
        worker = Worker(*arguments, directory=self._folder / "logs", env=env, module=_PROGRAM)
        return self.enter_context(worker)

    def count(self, kind):
        return len(self._events(kind))

    def check_priorities(self):
        """Enqueue urgent jobs behind others. Only those that a claim has already locked may be overtaken."""
        self._enqueue(self._wave() + [("urgent", 0)] * _URGENT)
        self.drain()

        first = "SELECT min(latest) FROM grants WHERE task <> 'urgent' AND queue = late.queue"
        overtaken = self._world.sql(f"SELECT 1 FROM grants AS late WHERE task = 'urgent' AND earliest > ({first})")
        assert len(overtaken) < _URGENT / 2

    def work_until(self, condition):
        """Keep the workers supplied with jobs."""

        def supply():
            if len(self._unfinished()) < 100:
                self._enqueue(self._wave())
            return False

        until(lambda: condition() or supply(), within=_PATIENCE)

    def kill_in_claim(self, worker):
        """Kill a worker while it has the locks of its keys."""
        (self._folder / f"kill-{worker.pid}").touch()
        self.work_until(lambda: not is_alive(worker.pid))

    def drain(self):
        until(lambda: not self._unfinished(), within=_PATIENCE)

    def check_limits(self):
        """A killed run has no recorded end, so it does not count as running."""
        ended = {(event.key, event.pid) for event in self._events("end")}
        running, started = Counter(), defaultdict(list)
        for event in self._events():
            if event.kind not in {"start", "end"}:
                continue
            task, key, number = event.key.split()
            if event.kind == "start":
                started[task, key].append(int(number))
            if (event.key, event.pid) in ended:
                change = 1 if event.kind == "start" else -1
                running[task, key] += change * (task in {"single", "several", "ordered"})
                running["shared"] += change * (task in {"shared", "several"})
                assert running[task, key] <= 1, event
                assert running["shared"] <= SHARED, event
        for (task, _), numbers in started.items():
            assert task != "ordered" or numbers == sorted(numbers)
            assert task != "daily" or len(numbers) <= BURST
        self._check_rate()

    def _check_rate(self):
        grants = self._world.sql("SELECT earliest, latest FROM grants WHERE task = 'rated' ORDER BY latest")
        assert len(grants) > BURST
        for since, _ in grants:
            for count, latest in enumerate((latest for earliest, latest in grants if earliest >= since), 1):
                assert latest - since >= (count - BURST) * 1000 / RATE

    def _wave(self):
        """Each wave has new keys, so a killed worker's keys do not stop all work."""
        self._waves += 1
        keys = [self._waves * _KEYS + number % _KEYS for number in range(12)]
        return list(itertools.product(("daily", "single", "shared", "several", "ordered", "rated"), keys))

    def _enqueue(self, jobs):
        calls = [(task, key, next(self._numbers)) for task, key in jobs]
        self._app.enqueue_many(
            self._app.get_task(task).using(queue=QUEUES[number % 2]).prepare(task, key, number)
            for task, key, number in calls
        )
        self._expected |= {f"{task} {key} {number}" for task, key, number in calls if task != "daily"}

    def _unfinished(self):
        return self._expected.difference(event.key for event in self._events("end"))

    def _events(self, kind=None):
        return events(self._folder / "evidence.tsv", kind)
