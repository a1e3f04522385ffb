"""What happens when a unique call meets a job of its key. The rules are the same on every broker."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from dibs.model.headers import PREFIX, SCHEDULE, TICK, TICK_DISTANCE
from dibs.model.keys import KEYS, LONGEST, Keys, read_keys, with_keys
from dibs.model.message import Message, now_ms
from dibs.text import notices

#: The beginnings of the headers that differ from call to call by design: those of dibs, and those of tracing.
_INCIDENTAL = (
    *(PREFIX, "django-priority", "django-run-after", "django-keywords"),
    *("traceparent", "tracestate", "baggage", "sentry-trace", "b3", "x-b3-", "uber-trace-id", "uberctx-"),
    *("x-datadog-", "x-amzn-trace-id", "x-cloud-trace-context", "elastic-apm-traceparent", "newrelic", "ot-tracer-"),
)
_OF_TICK = (SCHEDULE, TICK, TICK_DISTANCE)
#: The most warnings of one process. A program may generate the names of its headers.
_MAX_WARNINGS = 1000

#: The name of a task, and that of a header whose value a merge has dropped.
DroppedHeader = tuple[str, str]


def start_debounce(call: Message) -> Message:
    """Return a call that is enqueued now, due when its debounce ends. A delayed call counts as made at its time.

    A member of a flow does not wait, because no call is merged into it.
    """
    if not is_debounced(call) or (keys := read_keys(call.headers)) is None or keys.is_member:
        return call
    now = now_ms()
    called = max(call.due or 0, now)
    return with_keys(replace(call, due=min(called + keys.debounce, now + LONGEST)), replace(keys, first_call=called))


def is_debounced(call: Message) -> bool:
    """Tell whether merging this call replaces the job's body and headers, and with them its tags and keys."""
    header = call.headers.get(KEYS)
    return isinstance(header, dict) and bool(header.get("debounce"))


def bring_forward(waiting: Message, call: Message) -> Message:
    """Merge a call into a waiting job: the earlier time, the higher priority and the later expiry win.

    A debounced call instead postpones the job, up to `max_wait` after its first call, and gives it its own arguments
    and headers. The job's limit key and `fair` value can change with them.

    A retry keeps its time. Otherwise frequent calls would use up its attempts within one short outage.
    """
    due = None if waiting.due is None or call.due is None else min(waiting.due, call.due)
    if is_debounced(call) and (keys := read_keys(call.headers)) and (before := read_keys(waiting.headers)):
        first = min(filter(None, (before.first_call, keys.first_call)), default=0)
        due = call.due and min(call.due, first + keys.max_wait) if first else call.due
        waiting = _take_over(
            waiting, call, replace(keys, first_call=first, follows=before.follows, queues=before.queues)
        )
    return replace(
        waiting,
        due=waiting.due if waiting.attempt > 1 or waiting.crashes else due,
        priority=max(waiting.priority, call.priority),
        expires=None if waiting.expires is None or call.expires is None else max(waiting.expires, call.expires),
    )


def shares_content(keys: Keys) -> bool:
    """Tell whether a job takes part in the rule that keeps a key from running with older arguments than before.

    Before a job of a debounced key starts, all waiting jobs of the key get the newest content among them. A call is
    newer than any job, and a job that comes back from a run is no newer than one that waited meanwhile.

    A member keeps its own arguments. A replay and a job that arrived without keys have an unknown age, so they
    neither give nor take.
    """
    came_without_keys = keys.is_late and not keys.first_call
    return bool(keys.debounce) and not (keys.is_member or keys.is_replay or came_without_keys)


def refresh(waiting: Message, newest: Message) -> Message:
    """Return a job with the content of a newer one of its key. It keeps its id, its attempt and its times."""
    own, keys = read_keys(waiting.headers) or Keys(), read_keys(newest.headers) or Keys()
    keys = replace(keys, first_call=own.first_call, follows=own.follows, queues=own.queues)
    return _take_over(waiting, newest, keys)


def mark_replay(dead: Message) -> Message:
    """Return a job that is replayed. See `shares_content`."""
    keys = read_keys(dead.headers) if is_debounced(dead) else None
    return dead if keys is None else with_keys(dead, replace(keys, is_replay=True))


def _take_over(waiting: Message, call: Message, keys: Keys) -> Message:
    """Return the job with the call's content. It remains the job of its own tick, or of none."""
    headers = {name: value for name, value in call.headers.items() if name not in _OF_TICK}
    headers |= {name: waiting.headers[name] for name in _OF_TICK if name in waiting.headers}
    return with_keys(replace(waiting, body=call.body, headers=headers), keys)


def mark_follow_up(call: Message, running: Message) -> Message:
    """Keep a call that a running job makes with its own key from being merged into that job."""
    if KEYS not in running.headers or (keys := read_keys(call.headers)) is None or not keys.unique:
        return call
    own = read_keys(running.headers)
    is_own = own is not None and own.unique == keys.unique
    return with_keys(call, replace(keys, skips=False, follows=running.id)) if is_own else call


def find_dropped(call: Message, kept: Mapping[str, Any]) -> list[DroppedHeader]:
    """Return the headers in which a merged call differs from its job, which has `kept`. A missing one is None."""
    if is_debounced(call):
        return []
    names = (name for name in {**kept, **call.headers} if not name.lower().startswith(_INCIDENTAL))
    return [(call.task or "", name) for name in names if call.headers.get(name) != kept.get(name)]


class Merges(dict[str, str]):
    """The id of the job that does the work of each merged call, by the call's id."""

    def __init__(self) -> None:
        super().__init__()
        self.dropped: list[DroppedHeader] = []

    def add(self, call: Message, job_id: str, kept: Mapping[str, Any]) -> None:
        """Note that a call was merged into the job with the headers `kept`."""
        self[call.id] = job_id
        self.dropped += find_dropped(call, kept)


class HeaderWarnings:
    """Logs one warning per task and header. It never sees the values, which may be secret."""

    def __init__(self) -> None:
        self._logged: set[DroppedHeader] = set()

    def log(self, dropped: Iterable[DroppedHeader]) -> None:
        """Warn of the headers that are new."""
        for task, name in dropped:
            if (task, name) not in self._logged and len(self._logged) < _MAX_WARNINGS:
                self._logged.add((task, name))
                notices.log(
                    f"A call of the unique task {task} was merged into a job with another value of the header "
                    f"{name!r}, and gets that job's result. If the header changes the result, as a tenant does, add "
                    f"Header({name!r}) to unique=, or its value to using(key=...)."
                )
