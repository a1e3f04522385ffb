"""A worker's log of its jobs: one event per line, as a fixed sentence plus fields. Arguments are never logged."""

import logging
from collections import Counter
from collections.abc import Iterable

from dibs.brokers.batches import Ended
from dibs.execution.outcome_log import describe
from dibs.model.message import Delivery, Message
from dibs.outcome import Cancelled, Dead, Done, Outcome, RetryIn
from dibs.text.commands import command
from dibs.text.logformat import TextFormatter, one_line
lazy from dibs.worker.jsonlog import log_as_json
lazy from dibs.worker.shared_pipe import keep_lines_whole

log = logging.getLogger("dibs.worker")
#: The length of a period in seconds, and the maximum number of jobs per period that get their own line.
_PERIOD, _MOST_LINES = 2.0, 20
#: The maximum number of tasks that a summary names.
_MOST_TASKS = 5


def report(delivery: Delivery, outcome: Outcome) -> None:
    """Log an outcome that matters to an operator: a retry, a dead letter or a cancellation."""
    if not isinstance(outcome, RetryIn | Dead | Cancelled):
        return
    message = delivery.message
    fields = (one_line(message.id), one_line(message.task or "none"), one_line(message.queue), message.attempt)
    match outcome:
        case RetryIn(is_snooze=True):
            pass
        case RetryIn(message=again) if again.is_suspect and (again.attempt, again.crashes) == (
            message.attempt,
            message.crashes,
        ):
            if not message.is_suspect:
                log.warning(
                    "job is suspected of a crash and will run alone job=%s task=%s queue=%s",
                    *fields[:3],
                )
        case RetryIn(message=again, run=None) if again.headers != message.headers and (
            again.crashes,
            again.error,
        ) == (message.crashes, message.error):
            pass  # requeued only to store its tags, keys or checkpoints
        case RetryIn() | Dead():
            entry = describe(message, outcome)
            details = {"failed_job": message.id, "traceback": entry.traceback}
            log.log(entry.level, entry.text, *entry.values, extra=details)
        case Cancelled():
            log.info("job cancelled job=%s task=%s queue=%s attempt=%d", *fields)


def configure_logging(app: str, url: str | None, *, as_json: bool) -> None:
    """Send the supervisor's log to standard error."""
    if as_json:
        keep_lines_whole()
    handler = logging.StreamHandler()
    handler.setFormatter(TextFormatter())
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    suggest_commands(app, url)
    if as_json:
        log_as_json()


def suggest_commands(app: str, url: str | None) -> None:
    """From now on, end each failure's entry with the command that shows the job."""

    def add_command(record: logging.LogRecord) -> bool:
        if (job := getattr(record, "failed_job", None)) is not None:
            record.command = command("job", job, app=app, url=url)
        return True

    log.addFilter(add_command)


def suggest_cancel(running: Iterable[Delivery], app: str, url: str | None) -> None:
    """Say how to end the wait of `--reload`, which has no limit."""
    if jobs := [delivery.message.id for delivery in running]:
        cancel = command("cancel", *jobs, app=app, url=url)
        log.info("if a job is stuck, stop the worker with Ctrl-C twice, or let it restart with: %s", cancel)


def ids(deliveries: Iterable[Delivery]) -> str:
    """Return the ids of the jobs, for a log line."""
    return ",".join(one_line(delivery.message.id) for delivery in deliveries) or "none"


class Activity:
    """Logs one line for each job that is done, or a summary when there are too many to read."""

    def __init__(self) -> None:
        self._period_end = 0.0
        self._lines_left = 0
        #: The number of jobs of each task that wait for a summary.
        self.unlogged: Counter[str] = Counter()

    def add_all(self, outcomes: Iterable[Ended], now: float) -> None:
        """Log or count those of these jobs that are done."""
        for delivery, outcome in outcomes:
            if isinstance(outcome, Done):
                self.add(delivery.message, outcome, now)

    def add(self, message: Message, done: Done, now: float) -> None:
        """Log or count a job."""
        self.tick(now)
        if now >= self._period_end:
            self._period_end, self._lines_left = now + _PERIOD, _MOST_LINES
        task = message.task or "none"
        if not self._lines_left:
            self.unlogged[task] += 1
            return
        self._lines_left -= 1
        log.info(
            "job done job=%s task=%s queue=%s attempt=%d duration=%.3fs",
            *map(one_line, (message.id, task, message.queue)),
            message.attempt,
            0.0 if done.run is None else (done.run.ended - done.run.started) / 1000,
        )

    def timeout(self, now: float) -> float | None:
        """Return the seconds until a summary is due, or None if no job waits for one."""
        return self._period_end - now if self.unlogged else None

    def tick(self, now: float) -> None:
        """Log the summary if it is due. After a busy period, the next one gets only a summary too."""
        if self.unlogged and now >= self._period_end:
            if self.unlogged.total() > _MOST_LINES:
                self._period_end = now + _PERIOD
            self.flush()

    def flush(self) -> None:
        """Log the summary now."""
        if self.unlogged:
            tasks = ",".join(f"{task}:{count}" for task, count in self.unlogged.most_common(_MOST_TASKS))
            log.info("jobs done count=%d busiest=%s", self.unlogged.total(), one_line(tasks))
            self.unlogged.clear()
