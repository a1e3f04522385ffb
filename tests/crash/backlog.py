"""A backlog of the jobs of `batch_tasks.py`, and what became of them."""

from collections import Counter

from dibs.worker.supervisor.prefetch import MOST
from tests.support.evidence import events
from tests.support.waiting import until
from tests.support.workers import Worker

#: The window doubles from one job, so it is full long before the guilty job.
JOBS, GUILTY = 5 * MOST, 4 * MOST - 37
NEIGHBOURS = range(GUILTY - 50, GUILTY + 50)


class Backlog:
    def __init__(self, app, folder):
        self.app = app
        self.folder = folder
        self.environment = {"DIBS_URL": app.url, "DIBS_TEST_FOLDER": str(folder)}
        self.jobs = []

    def fill(self, harms):
        """Enqueue the jobs, with a header on every third one. `harms` has the harm of some, by number."""
        calls = []
        for number in range(JOBS):
            task = self.app.tasks["bare" if number % 7 else "limited"]
            task = task if number % 3 else task.using(headers={"number": number})
            calls.append(task.prepare(number, harms.get(number, "")))
        self.jobs = self.app.enqueue_many(calls)

    def start(self, *options, app="app"):
        """Start a worker that has full batches."""
        return self._start(f"tests.crash.held_tasks:{app}", *options, module="tests.support.batching")

    def start_unchanged(self):
        """Start a worker that has its real timers."""
        return self._start("tests.crash.batch_tasks:app")

    def _start(self, app, *options, **program):
        return Worker(app, "-p", "1", *options, directory=self.folder / "logs", env=self.environment, **program)

    def runs(self):
        return events(self.folder / "evidence.tsv")

    def repeated(self):
        """Return the numbers of the jobs that ran more than once."""
        return {int(key) for key, count in Counter(run.key for run in self.runs()).items() if count > 1}

    def wait_until_done(self):
        """Wait until each job has run and is counted as done once. Check a sample of the results."""

        def done():
            return sum(minute.done for minute in self.app.broker.ledger.minutes(0))

        until(lambda: done() >= JOBS)
        assert {int(run.key) for run in self.runs()} == set(range(JOBS))
        sample = [*range(0, JOBS, 23), *NEIGHBOURS]
        assert [self.jobs[number].result(30) for number in sample] == sample
        assert done() == JOBS
