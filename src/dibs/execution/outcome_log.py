"""The log entry of a failed run or a dead job, and its record for the app's logger `dibs.outcomes`.

A worker prints each entry itself, and `dibs.sentry` and `django.tasks` raise the alerts. So the record skips the
inherited handlers that would do either again, and `Logger.callHandlers`, which Sentry's SDK patches.
"""

import logging
import os
import sys
from collections.abc import Iterator

import msgspec

from dibs.execution.unknown_tasks import unknown_since
from dibs.model.headers import FLOW
from dibs.model.message import Message
from dibs.model.tracebacks import gist, raised_in
from dibs.outcome import Dead, Outcome, RetryIn
from dibs.text.logformat import indented, one_line

_LOGGER = "dibs.outcomes"
#: The start of the error text of a raised exception. Other texts come from a job that asked to be buried.
_TRACEBACK = "Traceback (most recent call last):\n"
#: The modules whose handlers send alerts.
_ALERTING = ("django.utils.log", "sentry_sdk.integrations.logging")


class LogEntry(msgspec.Struct, frozen=True, array_like=True):
    """What may be logged of a retry or a death. For a private job it has no exception message and no stack."""

    level: int
    #: A sentence with a placeholder for each value.
    text: str
    values: tuple[str | int | float, ...]
    #: Empty if there is none.
    traceback: str
    #: The attributes of the record.
    fields: dict[str, str | int | None]


def describe(message: Message, outcome: RetryIn | Dead) -> LogEntry:
    """Return the entry for an outcome of this message."""
    job, task, queue = one_line(message.id), one_line(message.task or "none"), one_line(message.queue)
    first: str | float
    if isinstance(outcome, RetryIn):
        level, text, first = logging.WARNING, "job will be tried again delay=%.1fs", outcome.delay
        reason, error = None, outcome.message.error or ""
    else:
        level, text, first = logging.ERROR, "job set aside reason=%s", outcome.reason
        reason, error = outcome.reason, outcome.error
        if reason == "bad-arguments" and error.startswith("Parameter ") and ": " in error:
            error = error.partition(": ")[0] + " does not fit its annotation"  # the rest may quote the argument
    # Without a run, the traceback is from an earlier attempt.
    is_shown = outcome.run is not None and not message.is_private and _TRACEBACK in error
    flow = one_line(message.tags[FLOW]) if FLOW in message.tags else None
    # The error of an unknown task ends with its fix.
    longest = 600 if reason == "unknown-task" or unknown_since(message, outcome) else 200
    return LogEntry(
        level,
        f"{text} job=%s task=%s queue=%s attempt=%d error=%s",
        (first, job, task, queue, message.attempt, _gist(message, error, longest)),
        error.rstrip() if is_shown else "",
        {"job": job, "task": task, "queue": queue, "attempt": message.attempt, "reason": reason, "flow": flow},
    )


def _gist(message: Message, error: str, longest: int) -> str:
    """Summarize the exception, or return the last line of another error text.

    For a private job, return only the exception's name.
    """
    has_traceback = _TRACEBACK in error  # without one, the job's own text might be mistaken for a name
    if message.is_private:
        return one_line(raised_in(error)[0][:200] if has_traceback else "") or "private"
    return one_line((gist(error) if has_traceback else error.strip().rpartition("\n")[2])[:longest])


def describe_failure(message: Message, outcome: Outcome) -> LogEntry | None:
    """Return the entry of a death or a failed run. A requeue that costs no attempt and counts no crash has none."""
    if isinstance(outcome, RetryIn):
        has_failed = (outcome.message.attempt, outcome.message.crashes) != (message.attempt, message.crashes)
        return describe(message, outcome) if has_failed else None
    return describe(message, outcome) if isinstance(outcome, Dead) else None


def has_handlers() -> bool:
    """Tell whether this process has a handler that would get the records."""
    return any(True for _ in _handlers())


def write(entry: LogEntry) -> None:
    """Pass an entry to the app's handlers. A broken one is reported as `logging` does, and stops no other.

    `Logger.disabled` is ignored, because `dictConfig` sets it by default on each logger that it does not name.
    """
    logger = logging.getLogger(_LOGGER)
    if entry.level < logger.getEffectiveLevel() or entry.level <= logger.manager.disable:
        return
    for handler, record in _addressed(logger, entry):
        try:
            handler.handle(record)
        except Exception:  # noqa: BLE001 -- a handler of the app may raise anything
            handler.handleError(record)


def _addressed(logger: logging.Logger, entry: LogEntry) -> list[tuple[logging.Handler, logging.LogRecord]]:
    """Return the handlers that get the entry, each with its record."""
    if not (handlers := [handler for handler in _handlers() if entry.level >= handler.level]):
        return []
    try:
        record = logger.makeRecord(_LOGGER, entry.level, __file__, 0, entry.text, entry.values, None)
        vars(record).update(entry.fields)
        record.exc_text = f"    {indented(entry.traceback)}" if entry.traceback else None
        accepted = logger.filter(record)
    except Exception:  # noqa: BLE001 -- the app's record factory and filters may raise anything
        handlers[0].handleError(logging.LogRecord(_LOGGER, entry.level, __file__, 0, entry.text, entry.values, None))
        return []
    # A filter may return another record.
    return [(each, accepted if isinstance(accepted, logging.LogRecord) else record) for each in handlers if accepted]


def _handlers() -> Iterator[logging.Handler]:
    """Yield the logger's own handlers, and those of its ancestors that repeat nothing."""
    logger = logging.getLogger(_LOGGER)
    found = list(logger.handlers)
    while logger.propagate and logger.parent is not None:
        logger = logger.parent
        found += [handler for handler in logger.handlers if not _repeats(handler)]
    return (handler for handler in dict.fromkeys(found) if not isinstance(handler, logging.NullHandler))


def _repeats(handler: logging.Handler) -> bool:
    """Tell whether a handler sends alerts, or writes to the standard output or error."""
    if any(kind.__module__ in _ALERTING for kind in type(handler).__mro__):
        return True
    if targets := getattr(getattr(handler, "listener", None), "handlers", None):  # of a `QueueHandler`
        return all(map(_repeats, targets))
    return prints(handler)


def prints(handler: logging.Handler) -> bool:
    """Tell whether a handler writes to the standard output or error."""
    stream = getattr(handler, "stream", None) or getattr(getattr(handler, "console", None), "file", None)  # Rich's
    if stream is None:
        return False
    if stream in (sys.stdout, sys.stderr):
        return True
    try:
        return any(os.path.sameopenfile(stream.fileno(), standard) for standard in (1, 2))
    except AttributeError, OSError, ValueError:
        return False
