"""A step that counts its calls, and jobs that run a function again."""

from contextlib import suppress

from dibs import Snooze, current_job, step
from dibs.ledger.job_info import note_step
from dibs.model.checkpoints import read_steps
from dibs.model.journal_writer import FinishedStep
from tests.support.streams import WORDS, Writer

#: The arguments of each call of `paid`. The fixture `_no_calls` of a test module empties it.
CALLS = []


@step(name="paid")
def paid(what: str) -> str:
    CALLS.append(what)
    WORDS.write(what)
    return f"{what}{len(CALLS)}"


def again(function=lambda: None):
    """End the job's first run, and return the result of `function` in the second."""
    if not current_job().snoozes:
        raise Snooze(0)
    return function()


def caught(function, *args):
    with suppress(Exception):
        return function(*args)
    return "caught"


class StepWriter(Writer):
    """One run of a delivery, which saves steps as a worker does."""

    def __init__(self, consumer, delivery):
        super().__init__(consumer, delivery)
        self.journal.resume((), read_steps(delivery.message.headers))
        self.stored = []

    def note_step(self, name):
        is_first = not self.journal.has_step
        entries = self.journal.take(FinishedStep((name, b"", 0), 1, 2, b"null", {}))
        header, tell = self.journal.steps.encode(), lambda: self.stored.append(name)
        self.delivery, note = note_step(self.delivery, entries, header, is_first=is_first, on_stored=tell)
        return self.delivery, note

    def save(self, name):
        self.consumer.note([self.note_step(name)])
