"""One Sentry event for each job that becomes a dead letter. Needs the `sentry` extra.

An exception is reported from its run, with its stack and breadcrumbs. Other deaths, such as crashes, are reported by
an `on_dead` task, so the report survives the worker.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from contextvars import ContextVar
from functools import cache, partial, wraps
from typing import Any, cast

lazy from sentry_sdk.types import Event, Hint

from dibs.app import Dibs, hooks_of
from dibs.current import RUNNING, CurrentJob, current_job, message_of, watch_here
from dibs.execution.hooks import Around, Integration
from dibs.model.deaths import DeadJob
from dibs.model.headers import ON_DEAD
from dibs.model.options import find_snooze
from dibs.model.tracebacks import gist
from dibs.outcome import JobInterrupted, Snooze
from dibs.text.commands import install_command

try:
    import sentry_sdk
    from sentry_sdk.scope import global_event_processors, use_isolation_scope, use_scope
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        f"The Sentry SDK is not installed. Install it: {install_command('sentry')}", name=missing.name
    ) from missing


_TASK = "dibs.sentry.report"
#: The run's isolation scope and current scope. Whether a failure is final is decided after they have ended.
_SCOPES: ContextVar[tuple[sentry_sdk.Scope, sentry_sdk.Scope]] = ContextVar("dibs-sentry-scopes")
#: An exception's attribute for the run that has sent it. The SDK's deduplication differs by version and context.
_CAPTURED = "_dibs_captured"
#: The parts of an event that hold no values of a job.
_NEUTRAL_KEYS = ("event_id", "timestamp", "sdk", "modules")


def instrument(app: Dibs) -> None:
    """Report each final failure of a job to Sentry, with its task, id and tags. Retries are not reported.

    Args:
        app: the app. Call this and `sentry_sdk.init` next to its definition, so that workers call them too.
    """
    hooks = hooks_of(app)
    hooks.install("sentry", Integration(Around(_isolate), on_failure=_report_exception, flush=_flush, check=_check))
    if _drop_django_line not in global_event_processors:
        # Before the SDK's deduplication, which would keep Django's event and drop the report.
        global_event_processors.insert(0, _drop_django_line)
    _spare_check_ins()
    if _TASK not in hooks.integration_tasks:
        hooks.integration_tasks.add(_TASK)
        app.on_dead(name=_TASK, priority=9, timeout=None, expires=None, keep=0, private=False)(_report_death)


@cache
def _spare_check_ins() -> None:
    """Make `sentry_sdk.monitor` report `JobInterrupted` or a snooze as "ok". No event processor sees a check-in."""
    monitor: Any = sentry_sdk.monitor
    original_exit = monitor.__exit__

    @wraps(original_exit)
    def exit_monitor(self: object, kind: object, error: BaseException | None, trace: object) -> Any:
        watch = watch_here()
        if (
            error is not None
            and watch is not None
            and (watch.is_interrupted_at_save or find_snooze(error) is not None)
        ):
            return original_exit(self, None, None, None)
        return original_exit(self, kind, error, trace)

    monitor.__exit__ = exit_monitor


def _check() -> str | None:
    client = sentry_sdk.get_client()
    if not client.is_active():
        return (
            "dead jobs are not reported to Sentry: sentry_sdk.init was not called in the worker. Call it next to "
            "instrument(app) or in an on_start hook; a worker runs neither a web server's lifespan nor __main__"
        )
    if client.transport is None:
        return "dead jobs are not reported to Sentry: its client has no DSN. Set SENTRY_DSN for the worker"
    return None


def _drop_django_line(event: Event, hint: Hint) -> Event | None:
    """Drop the event for Django's log line about a failed task, which is reported here with its job."""
    record, job = hint.get("log_record"), RUNNING.get(None)
    if record is None or job is None or record.name != "django.tasks" or _SCOPES.get(None) is None:
        return event
    # After a death without an exception, an `on_dead` job sends Django's signal.
    return None if job.id in (record.args or ()) or ON_DEAD in message_of(job).headers else event


def _isolate(job: CurrentJob) -> closing[ExitStack]:
    """Give the run its own trace and breadcrumbs, and tag the events that the task captures itself."""
    stack = ExitStack()
    scope = stack.enter_context(_scope_for(job, job.attempt))
    scope.add_event_processor(partial(_note_exception, job, is_private=_is_private()))  # threads inherit the scope
    _SCOPES.set((scope, sentry_sdk.Scope.get_current_scope()))
    return closing(stack)  # `contextmanager` must not see the exception: it fails on a frozen one


def _note_exception(job: CurrentJob, event: Event, hint: Hint, *, is_private: bool) -> Event | None:
    """Mark an exception that has an event. In a private job, remove the values from an event that the SDK made.

    Drop the event of `JobInterrupted` or a snooze, which a task's `except BaseException` may log or capture.
    """
    error = hint.get("exc_info", (None, None))[1]
    if error is None:
        return event
    if _is_continuation(error):
        return None
    vars(error)[_CAPTURED] = (job.id, job.attempt)
    values = event.get("exception", {}).get("values", ())
    # The SDK's integrations, such as those for threads and asyncio, call the exceptions that they see unhandled.
    if is_private and any((each.get("mechanism") or {}).get("handled") is False for each in values):
        neutral = {key: value for key, value in event.items() if key in _NEUTRAL_KEYS}
        return cast("Event", neutral | _event(job, job.attempt, type(error).__qualname__, ""))
    return event


def _is_continuation(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_continuation, error.exceptions))
    return isinstance(error, JobInterrupted | Snooze)


@contextmanager
def _scope_for(job: CurrentJob | DeadJob, attempt: int) -> Iterator[sentry_sdk.Scope]:
    tags: Mapping[str, object] = {} if _is_private() else job.tags
    with sentry_sdk.isolation_scope() as scope:
        _start_trace(scope)
        scope.clear_breadcrumbs()
        scope.set_transaction_name(job.task or job.queue)
        for name, value in {**tags, **_tags(job, attempt)}.items():
            scope.set_tag(name, str(value))
        yield scope


def _start_trace(isolation: sentry_sdk.Scope) -> None:
    """Replace the trace that the forked scopes have inherited. An open span, as around `drain`, still wins."""
    isolation.set_new_propagation_context()
    current = sentry_sdk.Scope.get_current_scope()
    # Not always: in version 2, a trace on this scope would hide the one that a task passes to `continue_trace`.
    if current.get_traceparent() != isolation.get_traceparent():
        current.set_new_propagation_context()


def _report_exception(job: CurrentJob, error: BaseException) -> None:
    try:
        if vars(error).get(_CAPTURED) != (job.id, job.attempt):
            _capture_exception(job, error)
        vars(error).pop(_CAPTURED, None)  # a replay can raise the same object
        _flush()
    except Exception:  # the job's outcome must still be stored
        logging.getLogger("dibs.job").warning("failure was not sent to Sentry job=%s", job.id, exc_info=True)


def _capture_exception(job: CurrentJob, error: BaseException) -> None:
    if _is_private() or _SCOPES.get(None) is None:  # a time limit can end a run before its scope begins
        with _scope_for(job, job.attempt):
            sentry_sdk.capture_event(_event(job, job.attempt, type(error).__qualname__, ""))
    else:
        # With this mark, version 3 drops the event if another job has raised the same object.
        vars(error).pop("_handled_by_sentry", None)
        isolation, current = _SCOPES.get()
        with use_isolation_scope(isolation), use_scope(current):
            sentry_sdk.capture_exception(error)


def _report_death(dead: DeadJob) -> None:
    with _scope_for(dead, dead.attempts) as scope:
        scope.set_tag("dibs.reason", dead.reason)
        text = "" if _is_private() else gist(dead.error)
        sentry_sdk.capture_event(_event(dead, dead.attempts, f"Job {dead.reason}", text))
    _flush()


def _event(job: CurrentJob | DeadJob, attempt: int, kind: str, text: str) -> Event:
    """Return an event without a stack, which Sentry groups by task and kind."""
    return {
        "level": "error",
        "transaction": job.task or job.queue,
        "tags": _tags(job, attempt),
        "fingerprint": ["dibs", job.task or job.queue, kind],
        "exception": {"values": [{"type": kind, "value": text}]},
    }


def _tags(job: CurrentJob | DeadJob, attempt: int) -> dict[str, str]:
    task = job.task or "none"
    return {"dibs.job_id": job.id, "dibs.task": task, "dibs.queue": job.queue, "dibs.attempt": str(attempt)}


def _is_private() -> bool:
    return message_of(current_job()).is_private


def _flush() -> None:
    """Send the event before another job can kill the executor, unless waiting would block an event loop.

    An executor with a loop calls this again on a thread.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        sentry_sdk.flush()
