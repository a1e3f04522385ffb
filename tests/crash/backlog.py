"""A backlog of the jobs of `batch_tasks.py`, and what became of them."""

from collections import Counter

from dibs.worker.supervisor.prefetch import MOST
from tests.support.evidence import events
from tests.support.workers import Worker

APP = "tests.crash.batch_tasks:app"
#: The window doubles from one job, so it is full long before the guilty job.
JOBS, GUILTY = 5 * MOST, 4 * MOST - 37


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

    def start(self, *options, app=APP, **program):
        """Start a worker. By default it is of this version, and has full batches."""
        program = program or {"module": "tests.support.batching"}
        return Worker(app, "-p", "1", *options, directory=self.folder / "logs", env=self.environment, **program)

    def runs(self):
        return events(self.folder / "evidence.tsv")

    def repeated(self):
        """Return the numbers of the jobs that ran more than once."""
        return {int(key) for key, count in Counter(run.key for run in self.runs()).items() if count > 1}

    def wait_until_done(self):
        """Wait until each job is done, with its own result, and is counted once in the statistics."""
        assert [job.result(60) for job in self.jobs] == list(range(JOBS))
        assert sum(minute.done for minute in self.app.broker.ledger.minutes(0)) == JOBS
