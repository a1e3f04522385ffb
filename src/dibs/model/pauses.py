"""Paused tasks: the value, and the rule for which jobs a pause stops. No I/O."""

import datetime as dt
from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import replace

from dibs.model.headers import PAUSE_DELAY
from dibs.model.message import Delivery, Message, to_datetime
from dibs.model.values import Value

#: In ms. A broker starts a delay a moment after it was computed.
_DELAY_SLACK = 1000


class PausedTask(msgspec.Struct, Value, frozen=True, kw_only=True):
    """A task whose jobs do not start. Integer times are ms since 1970."""

    task: str
    #: When the task was paused.
    since: int
    #: When the pause ends by itself. None if it lasts until the task is resumed.
    until: int | None = None

    @property
    def since_at(self) -> dt.datetime:
        """`since` as an aware datetime."""
        return to_datetime(self.since)

    @property
    def until_at(self) -> dt.datetime | None:
        """`until` as an aware datetime."""
        return to_datetime(self.until)


def in_force(pauses: Iterable[PausedTask], now: int) -> dict[str, PausedTask]:
    """Return the pauses that have not ended, by task."""
    return {pause.task: pause for pause in pauses if pause.until is None or pause.until > now}


def split_paused(
    deliveries: Iterable[Delivery], pauses: Mapping[str, PausedTask], now: int
) -> tuple[list[Delivery], list[tuple[Delivery, PausedTask]]]:
    """Return the deliveries for the worker, and the others with their pauses.

    An expired job goes to the worker, which makes it a dead letter without running it.
    """
    free, stopped = [], []
    for delivery in deliveries:
        message = delivery.message
        pause = None if message.task is None else pauses.get(message.task)
        if pause is None or (message.expires is not None and message.expires < now):
            free.append(delivery)
        else:
            stopped.append((delivery, pause))
    return free, stopped


def next_check(pause: PausedTask, now: int, longest: float) -> int:
    """Return until when a stopped job is delayed: for `longest` seconds, or until the pause ends."""
    latest = now + round(longest * 1000)
    return latest if pause.until is None else min(latest, pause.until)


def mark_pause_delay(message: Message, until: int) -> Message:
    """Return a due job that its task's pause is about to delay. See `without_pause_delay`."""
    return replace(message, headers={**message.headers, PAUSE_DELAY: until})


def without_pause_delay(message: Message) -> Message:
    """Return a job for another broker, in which resuming its task would not end the delay of the pause."""
    until = message.headers.get(PAUSE_DELAY)
    if not isinstance(until, int):
        return message
    headers = {name: value for name, value in message.headers.items() if name != PAUSE_DELAY}
    return replace(message, headers=headers, due=message.due if (message.due or 0) > until + _DELAY_SLACK else None)
