"""Reading streams as the manual shows it, and writing journals as a worker does."""

import msgspec

from dibs import ResultPending, Snooze, Stream
from dibs.ledger.job_info import note_entries
from dibs.model.checkpoints import read_saved
from dibs.model.journal_writer import JournalWriter
from tests.support.waiting import TIMEOUT, until

WORDS = Stream[str]("words")
HOUR = 3600


def run(app, function, *args, **options):
    """Run a function as a job without retries."""
    job = app.task(name=f"task{len(app.tasks)}", **{"retries": 0, **options})(function).enqueue(*args)
    app.drain()
    return job


def say(*words: str):
    for word in words:
        WORDS.write(word)


def scripted(app, *runs):
    """Enqueue a job that writes the letters of each run. Return it, and a function that runs the next one."""
    left = list(runs)

    @app.task(name=f"task{len(app.tasks)}")
    def script():
        say(*left.pop(0))
        if left:
            raise Snooze(HOUR)

    job = script.enqueue()
    return job, lambda: (app.control.retry(job.id) if len(left) < len(runs) else None, app.drain())


def read(job, stream=WORDS, **options):
    """Return what a reader has at the job's end."""
    return Follower(job, stream, **options).finish()


def count_entries(app):
    return app.broker.ledger._read(lambda tables: tables.execute("SELECT count(*) FROM dibs_journal").fetchone()[0])


class Follower:
    """A reader that applies its chunks, and can go on as a new one."""

    def __init__(self, job, stream=WORDS, *, seen=(), after=None):
        self.job, self.stream = job, stream
        self.seen, self.chunks, self._after = list(seen), [], after
        self.reconnect()

    def reconnect(self):
        """Give the first read time, in which RabbitMQ's index may be built. Later reads do not wait."""
        self._iterator = self.job.stream(self.stream, after=self._after, timeout=TIMEOUT)
        self._iterator._reader.timeout = 0

    def poll(self):
        """Apply the next chunk if it has come, and return whether the job has ended."""
        try:
            if (chunk := next(self._iterator, None)) is None:
                return True
        except ResultPending:
            return False
        assert chunk.start <= len(self.seen)
        self.seen[chunk.start :] = chunk.items
        self.chunks.append((chunk.start, chunk.items))
        self._after = chunk.id
        return False

    def await_items(self, *items):
        until(lambda: self.poll() or self.seen == list(items))
        assert self.seen == list(items)

    def finish(self, within=TIMEOUT):
        until(self.poll, within=within)
        return self.seen


class Writer:
    """One run of a delivery."""

    def __init__(self, consumer, delivery):
        self.consumer, self.delivery = consumer, delivery
        self.journal = JournalWriter(delivery.message, read_saved(delivery.message.headers).written)

    def note(self, *words):
        for word in words:
            self.journal.write("words", msgspec.json.encode(word))
        self.delivery, note = note_entries(self.delivery, self.journal.take())
        return self.delivery, note

    def write(self, *words):
        self.consumer.note([self.note(*words)])
        return self

    def settle(self, outcome):
        """Return when the consumer waits for nothing more."""
        self.consumer.settle([(self.delivery, outcome)])
        until(lambda: not self.consumer.receive(0) and self.consumer.flush())
