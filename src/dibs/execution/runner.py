"""Turns a message into the call that it asks for, or into an outcome if there is nothing to call."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NoReturn

import msgspec

from dibs.errors import BadArguments, BadTask
from dibs.execution.around import check_arounds
from dibs.execution.hooks import Hooks, blame, name_of
from dibs.execution.lazy import DecoratedBody
from dibs.execution.outdated_limits import OutdatedLimits
from dibs.execution.run import Call, describe_too_large
from dibs.functions.function import Unreadable
from dibs.functions.listener import Listener
from dibs.model.headers import FLOW, OWN_TAGS, TAGS
from dibs.model.keys import KEYS
from dibs.model.message import Message, now_ms
from dibs.model.options import Policy
from dibs.outcome import RESULT_BYTES, Dead, Done, FannedOut, Outcome, RetryIn, clip_error
from dibs.task import AnyTask, Task

#: The shortest and the longest delay, in seconds, before a job of an unknown task is delivered again.
_UNKNOWN_WAITS = (1.0, 60.0)


class Runner:
    """Finds the function for a message. Shared by the threads of an executor; holds no state of a run."""

    def __init__(
        self,
        tasks: dict[str, AnyTask],
        listeners: Mapping[str, Listener],
        hooks: Hooks,
        *,
        fan_out: Callable[[Message, Any], FannedOut],
        find_task: Callable[[str], object] | None,
        default_policy: Policy,
        unknown_task_limit: float,
    ) -> None:
        plain = [name for name, task in tasks.items() if not task.is_async and name not in hooks.integration_tasks]
        plain += [name_of(listener.function) for listener in listeners.values() if not listener.is_async]
        check_arounds(hooks.arounds, plain)
        self._tasks = tasks
        self._listeners = listeners
        self._hooks = hooks
        self._fan_out = fan_out
        self._find_task = find_task
        self._default_policy = default_policy
        self._unknown_task_limit = unknown_task_limit
        #: The tasks whose modules are completely imported.
        self._loaded = {name: (task, DecoratedBody.of(task.function)) for name, task in tasks.items()}
        self._limits = OutdatedLimits(task._key_rule for task in tasks.values())  # noqa: SLF001
        self._loading = threading.RLock()
        self._listener_bodies = {queue: DecoratedBody.of(listener.function) for queue, listener in listeners.items()}

    def begin(self, message: Message) -> Call | Outcome:  # noqa: PLR0911 -- one for each reason not to call
        """Return the call that a message asks for, or its outcome if there is nothing to call."""
        if message.expires is not None and (late := now_ms() - message.expires) > 0:
            return _expired(message, late / 1000)
        if message.task is None:
            return self._begin_plain(message)
        if FLOW in message.headers and (outcome := _without_call(message)) is not None:
            return outcome
        loaded = self._loaded.get(message.task) or self._load(message, message.task)
        if not isinstance(loaded, tuple):
            return loaded
        task, body = loaded
        try:
            args, kwargs = task.signature.decode(message.body)
            rule = task._key_rule  # noqa: SLF001 -- not part of the public interface
            keyed = self._limits.update(message, rule, (args, kwargs)) if KEYS in message.headers else None
            if keyed is None and rule is not None:
                keyed = rule.complete(message, (args, kwargs))
            if keyed is not None:
                return RetryIn(0.0, keyed)  # it must wait for the keys that its producer did not know
        except Unreadable as error:
            return Dead("unreadable", clip_error(str(error)))
        except BadArguments as error:
            return Dead("bad-arguments", clip_error(str(error)))
        if task._select_tags is not None and (TAGS not in message.headers or OWN_TAGS in message.headers):  # noqa: SLF001
            # The producer did not know the task's tags. A requeue stores them, but the job might expire meanwhile.
            with suppress(BadArguments):  # a tag over the limit must not stop a job that was accepted
                message = _keep_own_tags(message, task._tagged(message, args, kwargs))  # noqa: SLF001
            is_complete = message.tags and OWN_TAGS not in message.headers
            if is_complete and not message.is_private and message.expires is None:
                return RetryIn(0.0, message)
        policy = task.policy.overridden_by(message.headers) if message.headers else task.policy
        hooks = self._hooks if self._hooks.arounds and task.name not in self._hooks.integration_tasks else None
        return Call(
            message, task.function, args, kwargs, policy, task.is_async, body, hooks, self._fan_out, task.signature
        )

    def _load(self, message: Message, name: str) -> tuple[AnyTask, DecoratedBody | None] | Call | Outcome:
        """Return a task that was not registered at the start, or what becomes of its message."""
        with self._loading:  # a task is registered before the rest of its module is imported
            if name not in self._tasks and self._is_plain(message):
                return self._begin_plain(message)
            try:
                task = self._tasks.get(name) or self._find(name)
                if task is None:
                    return self._unknown(message, name)
                task.signature.resolve()
            except BaseException as error:  # noqa: BLE001 -- an import may raise anything; it fails only this job
                policy = self._default_policy.overridden_by(message.headers)
                return Call(
                    message, _raise, (error,), {}, policy, is_async=False, hooks=self._hooks.only_integrations()
                )
            if task.name not in self._loaded:
                self._loaded[task.name] = task, DecoratedBody.of(task.function)
            return self._loaded[task.name]

    def _find(self, name: str) -> AnyTask | None:
        if self._find_task is None:
            return None
        before = set(self._tasks)
        try:
            found = self._find_task(name)
            if found is not None and not (isinstance(found, Task) and found.name in self._tasks):
                raise BadTask(f"find_task must return a task of this app or None, not this {type(found).__name__}.")
        except BaseException as error:
            for added in set(self._tasks) - before:
                if self._tasks[added].__module__ not in sys.modules:  # its import failed, and will be repeated
                    del self._tasks[added]
            blame(error, "find_task", self._find_task)
            raise
        return None if found is None else self._tasks[found.name]

    def _is_plain(self, message: Message) -> bool:
        """Tell whether a message with an unknown `type` is another program's message for an `@app.consumer`."""
        return (
            "type" in message.properties
            and message.queue in self._listeners
            and all(task.options.queue != message.queue for task in self._tasks.values())
        )

    def _begin_plain(self, message: Message) -> Call | Outcome:
        listener = self._listeners.get(message.queue)
        if listener is None:
            return Dead(
                "no-consumer",
                f"A plain message (it names no task) for queue {message.queue!r}, for which this worker has no "
                "@app.consumer.",
            )
        given = message
        if message.headers or message.properties:  # the function's changes must not reach a retry
            from copy import deepcopy  # noqa: PLC0415 -- few need it

            headers, properties = deepcopy(message.headers), deepcopy(message.properties)
            given = msgspec.structs.replace(message, task=None, headers=headers, properties=properties)
        return Call(
            message=message,
            function=listener.function,
            args=(given,),
            kwargs={},
            policy=listener.policy,
            is_async=listener.is_async,
            body=self._listener_bodies.get(message.queue),
            hooks=self._hooks if self._hooks.arounds else None,
        )

    def _unknown(self, message: Message, name: str) -> Outcome:
        """Requeue the job for a while: during a rolling deployment, another worker knows the task."""
        now = now_ms()
        since = min(message.unknown_since or now, now)  # another program may have set a time in the future
        waited = (now - since) / 1000
        text = (
            f"Job {message.id} names task {name!r}, which is not registered in any worker that received it. "
            "Import the task's module in the module of the app. This worker has: "
            f"{', '.join(sorted(self._tasks)) or 'none'}."
        )
        if waited >= self._unknown_task_limit:
            return Dead("unknown-task", clip_error(text))
        shortest, longest = _UNKNOWN_WAITS
        delay = min(max(waited / 2, shortest), longest, self._unknown_task_limit)
        return RetryIn(delay, msgspec.structs.replace(message, unknown_since=since, error=clip_error(text), due=None))


def _without_call(message: Message) -> Outcome | None:
    """Return the outcome of a flow's member whose task must not be called."""
    from dibs.model.flows import problem_of, result_of  # noqa: PLC0415 -- only flows need it

    if (result := result_of(message)) is not None:  # it has fanned out, and its children are done
        if len(result) <= RESULT_BYTES:
            return Done(result)
        return Done(None, describe_too_large(result, is_private=message.is_private)[1])
    if problem := problem_of(message):
        return Dead("bad-arguments", clip_error(f"{problem} A replay cannot change this. Enqueue the flow again."))
    return None


def _keep_own_tags(received: Message, tagged: Message) -> Message:
    """Let the tags that a schedule's call set win over those from the arguments."""
    if OWN_TAGS not in received.headers:
        return tagged
    headers = dict(tagged.headers)
    own = names if isinstance(names := headers.pop(OWN_TAGS), list) else []
    headers[TAGS] = {name: text for name, text in tagged.tags.items() if name not in own} | received.tags
    return msgspec.structs.replace(tagged, headers=headers)


def _raise(error: BaseException) -> NoReturn:
    __tracebackhide__ = True
    if isinstance(error, SystemExit):  # with status 0, the job would be done without having run
        raise BadTask("The find_task hook called sys.exit().") from error
    raise error


def _expired(message: Message, late: float) -> Dead:
    """Return the outcome of a job that expired `late` seconds ago."""
    if message.error is None:
        if KEYS in message.headers:
            return Dead("expired", "Expired while it waited for its unique key, its limit or a worker.")
        return Dead("expired", f"Expired {late:.1f} s before a worker was free to start it.")
    # The note follows the earlier error. A job that has failed keeps that reason.
    text = f"{message.error.rstrip()}\nExpired {late:.1f} s before it could be retried."
    return Dead("failed" if message.attempt > 1 else "expired", clip_error(text))
