"""Error hints that map names from other queues to their equivalents in dibs.

The errors keep their usual types (`AttributeError`, `TypeError`, `BadArguments`). Only the hint is added.
"""

import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NoReturn

#: Maps space-separated names to their replacement.
Advice = Mapping[str, str]

_INSTEAD_OF_SUBCLASSES = "a decorator below @app.task, or the hooks @app.around and @app.on_dead"
TASK_ATTRIBUTES: Advice = {
    "send defer": "task.enqueue(...)",
    "kiq defer_async enqueue_job": "await task.aenqueue(...)",
    "kicker": "await task.using(delay=5).aenqueue(...)",
    "delay_on_commit apply_async_on_commit": "task.enqueue(...), which waits for the commit under dibs.django",
    "send_with_options schedule enqueue_in enqueue_at": (
        "task.enqueue(...), or with options task.using(delay=5).enqueue(...)"
    ),
    "s si signature then": (
        "task.prepare(...): other.enqueue(call.output) passes its result on, other.using(after=call) only waits, and "
        "app.enqueue_many([task.prepare(...), ...]) enqueues a group"
    ),
    "map starmap": "app.enqueue_many([task.prepare(...), ...])",
    "run": "task(...) to call it in this process",
    "apply": "task(...) to call it in this process, or task.enqueue(...).result() in a test's Sandbox(eager=True)",
    "retry": "a plain `raise`, with the error's class in @app.task(retry_on=...)",
    "request": "dibs.current_job()",
}
JOB_ATTRIBUTES: Advice = {
    "get wait get_result return_value": "job.result(timeout=...)",
    "state ready successful failed get_status is_finished is_failed": "job.status()",
    "revoke": "job.cancel()",
    "task_id get_id": "job.id",
}
APP_ATTRIBUTES: Advice = {
    "enqueue": "task.enqueue(...) on a function with @app.task",
    "enqueue_job": "await task.aenqueue(...) on a function with @app.task",
    "send_task": 'task.enqueue(...). Without the task\'s code, put @app.task(name="...") on an empty function',
    "actor": "@app.task",
    "chain chord pipeline": "other.enqueue(task.prepare(...).output), or a list of outputs for a callback",
    "group": "app.enqueue_many([task.prepare(...), ...])",
    "AsyncResult fetch_job": "app.job(id)",
    "Task": _INSTEAD_OF_SUBCLASSES,
}
CONTROL_ATTRIBUTES: Advice = {
    "revoke terminate": "app.control.cancel(id)",
    "inspect": 'app.control.workers(), app.control.queues() or app.jobs(status="running")',
}
#: These names mean something else in a call of Celery's `apply_async` than in a task's options.
APPLY_ASYNC_OPTIONS: Advice = {
    "priority": "task.using(priority=...).enqueue(...), where 9 is first. With Celery on Redis, 0 is first",
    "time_limit soft_time_limit": "task.using(timeout=...).enqueue(...). Its JobTimeout is not an Exception",
    "retry retry_policy": "Dibs(handover_timeout=...), which limits how long an enqueue waits for the broker",
}
_OPTIONS: Advice = {
    "delay countdown": "task.using(delay=...).enqueue(...)",
    "at eta": "task.using(at=...).enqueue(...)",
    "queue queue_name routing_key": "task.using(queue=...).enqueue(...) or @app.task(queue=...)",
    "priority at_front": "task.using(priority=...).enqueue(...)",
    "expires ttl max_age": "task.using(expires=...).enqueue(...)",
    "id task_id job_id": "task.using(id=...).enqueue(...)",
    "keep result_ttl": "@app.task(keep=...)",
    "keep_dead failure_ttl": "Dibs(keep_dead=...), which holds for all tasks of the app",
    "ignore_result": "no option, or keep=0 to forget a job as soon as it is done",
    "args kwargs": "task.enqueue(*args, **kwargs)",
    "retries max_retries retry retry_kwargs": "@app.task(retries=...)",
    "timeout time_limit soft_time_limit job_timeout": "@app.task(timeout=...)",
    "headers meta": "task.using(headers=...).enqueue(...)",
    "tags": "task.using(tags=...).enqueue(...) or @app.task(tags=...)",
    "after depends_on": "task.using(after=other.prepare(...)).enqueue(...)",
    "link on_success": "other.enqueue(task.prepare(...).output)",
    "on_failure link_error": "@app.on_dead",
    "autoretry_for": "@app.task(retry_on=...)",
    "throws dont_autoretry_for": "@app.task(bury_on=...)",
    "retry_backoff retry_backoff_max default_retry_delay min_backoff max_backoff": (
        "@app.task(backoff=Backoff(first=..., limit=...))"
    ),
    "rate_limit": '@app.task(limit=Limit("name", rate=10, per=60))',
    "base task_cls": _INSTEAD_OF_SUBCLASSES,
    "bind": "dibs.current_job() inside the task",
    "acks_late reject_on_worker_lost": (
        'no option: a job is acknowledged after it is done. With on_crash="bury", a crash does not repeat it'
    ),
    "broker broker_url backend": "Dibs(url): one URL serves jobs and results",
}


def advise(keywords: Iterable[str], special: Advice | None = None) -> str:
    """Return a sentence, with a leading space, for each of these refused keywords that has a replacement."""
    ways = {name: _find(name, special or {}) or _find(name, _OPTIONS) for name in keywords}
    return "".join(f" Instead of {name}=, use {way}." for name, way in ways.items() if way)


def explain_attributes[R](advice: Advice) -> Callable[[R], R]:
    """Add hints to a class for these missing attributes. `__getattr__` would slow down all other attributes."""

    def decorate(kind: Any) -> Any:
        missing = {name: way for names, way in advice.items() for name in names.split()}
        for name, way in missing.items():
            setattr(kind, name, _Missing(f"{kind.__name__!r} object has no attribute {name!r}. In dibs, use {way}."))
        kind.__dir__ = lambda self: [
            name for name in object.__dir__(self) if name not in missing or hasattr(self, name)
        ]
        return kind

    return decorate


class _Missing:
    """An attribute that raises `AttributeError` unless the program sets it."""

    def __init__(self, message: str) -> None:
        self._message = message

    def __get__(self, instance: object, owner: type | None = None) -> NoReturn:
        raise AttributeError(self._message)


def explain_options[**P, R](method: Callable[P, R]) -> Callable[P, R]:
    """Add the replacement to the `TypeError` for a keyword that the method does not take."""

    @functools.wraps(method)
    def explaining(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return method(*args, **kwargs)
        except TypeError as error:
            if advice := advise(name for name in kwargs if name not in method.__annotations__):
                raise TypeError(f"{str(error).partition('. ')[0]}.{advice}") from None
            raise

    return explaining


def explain_status[**P, R](method: Callable[P, R]) -> Callable[P, R]:
    """Apply `check_status` to each call of a method."""

    @functools.wraps(method)
    def checking(*args: P.args, **kwargs: P.kwargs) -> R:
        check_status(method, kwargs)
        return method(*args, **kwargs)

    return checking


def check_status(method: Callable[..., object], keywords: Iterable[str]) -> None:
    """Raise `TypeError` for `state=` if the method takes `status=`, and the reverse."""
    for wrong, right in (("state", "status"), ("status", "state")):
        if wrong in keywords and right in method.__annotations__:
            raise TypeError(f"{method.__qualname__}() got an unexpected keyword argument {wrong!r}. Use {right}=.")


def _find(name: str, advice: Advice) -> str | None:
    return next((way for names, way in advice.items() if name in names.split()), None)
