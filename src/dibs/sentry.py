"""One Sentry event for each job that becomes a dead letter. Needs the `sentry` extra.

An exception is reported from its run, with its stack and breadcrumbs. Other deaths, such as crashes, are reported by
an `on_dead` task, so the report survives the worker.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from dibs.app import Dibs
from dibs.current import RUNNING, CurrentJob, current_job, message_of
from dibs.execution.hooks import Around, Integration
from dibs.model.deaths import DeadJob
from dibs.model.headers import ON_DEAD
from dibs.model.raised import gist
from dibs.model.url import mask
from dibs.text.extras import install_command

try:
    import sentry_sdk
    from sentry_sdk.scope import global_event_processors, use_isolation_scope
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        f"The Sentry SDK is not installed. Install it: {install_command('sentry')}", name=missing.name
    ) from missing

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint

_TASK = "dibs.sentry.report"
#: The scope of the current run. Whether a failure is final is decided after the scope has ended.
_SCOPE: ContextVar[sentry_sdk.Scope] = ContextVar("dibs-sentry-scope")


def instrument(app: Dibs) -> None:
    """Report each final failure of a job to Sentry, with its task, id and tags. Retries are not reported.

    Args:
        app: the app. Call this and `sentry_sdk.init` next to its definition, so that workers call them too.
    """
    hooks = app._hooks  # noqa: SLF001
    hooks.install("sentry", Integration(Around(_isolate), on_failure=_report_exception, flush=_flush, check=_check))
    if _drop_django_line not in global_event_processors:
        # Before the SDK's deduplication, which would keep Django's event and drop the report.
        global_event_processors.insert(0, _drop_django_line)
    if _TASK not in hooks.integration_tasks:
        hooks.integration_tasks.add(_TASK)
        app.on_dead(name=_TASK, priority=9, timeout=None, expires=None, keep=0, private=False)(_report_death)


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
    if record is None or job is None or record.name != "django.tasks" or _SCOPE.get(None) is None:
        return event
    # After a death without an exception, an `on_dead` job sends Django's signal.
    return None if job.id in (record.args or ()) or ON_DEAD in message_of(job).headers else event


def _isolate(job: CurrentJob) -> closing[ExitStack]:
    """Give the run its own breadcrumbs, and tag the events that the task captures itself."""
    stack = ExitStack()
    _SCOPE.set(stack.enter_context(_scope_for(job, job.attempt)))
    return closing(stack)  # `contextmanager` must not see the exception: it fails on a frozen one


@contextmanager
def _scope_for(job: CurrentJob | DeadJob, attempt: int) -> Iterator[sentry_sdk.Scope]:
    tags: Mapping[str, object] = {} if _is_private() else job.tags
    own = {"dibs.job_id": job.id, "dibs.task": job.task or "none", "dibs.queue": job.queue, "dibs.attempt": attempt}
    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_transaction_name(job.task or job.queue)
        for name, value in {**tags, **own}.items():
            scope.set_tag(name, str(value))
        yield scope


def _report_exception(job: CurrentJob, error: BaseException) -> None:
    try:
        if _is_private() or _SCOPE.get(None) is None:  # a time limit can end a run before its scope begins
            with _scope_for(job, job.attempt):
                _capture(job, type(error).__qualname__, "")
        else:
            with use_isolation_scope(_SCOPE.get()):
                sentry_sdk.capture_exception(error)
            # With this mark, version 3 drops the event of another job that raises the same object.
            vars(error).pop("_handled_by_sentry", None)
        _flush()
    except Exception:  # the job's outcome must still be stored
        logging.getLogger("dibs.job").warning("failure was not sent to Sentry job=%s", job.id, exc_info=True)


def _report_death(dead: DeadJob) -> None:
    with _scope_for(dead, dead.attempts) as scope:
        scope.set_tag("dibs.reason", dead.reason)
        _capture(dead, f"Job {dead.reason}", "" if _is_private() else mask(gist(dead.error)))
    _flush()


def _capture(job: CurrentJob | DeadJob, kind: str, text: str) -> None:
    """Send an event without a stack, which Sentry groups by task and kind."""
    sentry_sdk.capture_event(
        {
            "level": "error",
            "fingerprint": ["dibs", job.task or job.queue, kind],
            "exception": {"values": [{"type": kind, "value": text}]},
        }
    )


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
