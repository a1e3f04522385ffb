"""Paused tasks: the value, and the rule for which jobs a pause stops. No I/O."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Mapping

import msgspec

from dibs.model.message import Delivery, to_datetime


class PausedTask(msgspec.Struct, frozen=True, kw_only=True):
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
