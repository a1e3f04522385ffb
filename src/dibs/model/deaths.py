"""The jobs of `on_dead`.

The supervisor builds them, because it sees every death, and the broker stores them with the dead letter.
"""

import datetime as dt
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from dibs.model.body import as_body
from dibs.model.codec import ENCODER
from dibs.model.headers import ON_DEAD, user_headers
from dibs.model.message import Message, enqueue_time, new_id, now_ms, to_datetime
from dibs.model.tracebacks import error_class
from dibs.model.values import Value
from dibs.outcome import Dead


class DeadJob(msgspec.Struct, Value, frozen=True, kw_only=True):
    """A job or a raw message that became a dead letter: the argument of an `on_dead` task."""

    id: str
    #: The task's name; None for a raw message.
    task: str | None
    queue: str
    #: "failed", "buried", "crashed", "expired", "unknown-task", "bad-arguments", "unreadable" or "no-consumer".
    reason: str
    #: The traceback, or a description if nothing was raised.
    error: str
    #: The number of the attempt in which the job died, from 1.
    attempts: int = 1
    tags: dict[str, str] = {}
    headers: dict[str, Any] = {}
    #: None if another program sent the message without a time.
    enqueued_at: dt.datetime | None = None
    #: The start of the run in which the job died; None if there was none, or its worker died too.
    started_at: dt.datetime | None = None
    died_at: dt.datetime = msgspec.field(default_factory=lambda: dt.datetime.fromtimestamp(now_ms() / 1000, dt.UTC))

    def __repr__(self) -> str:
        """Leave out the error, the tags and the headers, which may be private."""
        return f"DeadJob(id={self.id!r}, task={self.task!r}, queue={self.queue!r}, reason={self.reason!r})"

    @property
    def error_class(self) -> str | None:
        """The exception's full class path, as in `shop.errors.OutOfStock`; None if nothing was raised."""
        return error_class(self.error)


class DeathHandler(msgspec.Struct, frozen=True):
    """An `on_dead` task, described for the supervisor, which does not import the app."""

    template: Message
    #: Milliseconds until its jobs expire.
    expires_ms: int | None
    #: It belongs to an integration, whose `on_failure` has already seen the deaths by an exception.
    is_integration: bool
    #: Its job goes to the dead job's queue.
    is_in_same_queue: bool


def with_follow_ups(dead: Dead, message: Message, handlers: Sequence[DeathHandler]) -> Dead:
    """Return the outcome with a job for each handler of this message's death."""
    own = [handler for handler in handlers if handler.template.task == message.task]
    if not handlers or any(handler.is_integration for handler in own):
        return dead
    if own or ON_DEAD in message.headers:  # only an integration's job may follow, which ends the chain
        handlers = [handler for handler in handlers if handler.is_integration]
    if dead.run is not None and error_class(dead.error):
        handlers = [handler for handler in handlers if not handler.is_integration]
    return replace(dead, follow_ups=tuple(_follow_up(dead, message, handler) for handler in handlers))


def _follow_up(dead: Dead, message: Message, handler: DeathHandler) -> Message:
    job = DeadJob(
        id=message.id,
        task=message.task,
        queue=message.queue,
        reason=dead.reason,
        error=dead.error,
        attempts=message.attempt,
        tags=message.tags,
        headers=user_headers(message.headers),
        enqueued_at=enqueue_time(message),
        started_at=None if dead.run is None else to_datetime(dead.run.started),
    )
    # A queue of other programs' messages may also have their consumers.
    stays_in_queue = handler.is_in_same_queue and message.task is not None and "type" not in message.properties
    now = now_ms()
    return replace(
        handler.template,
        id=new_id(now),
        queue=message.queue if stays_in_queue else handler.template.queue,
        body=ENCODER.encode(as_body([job], {})),
        headers={**job.headers, ON_DEAD: True},
        enqueued=now,
        expires=None if handler.expires_ms is None else now + handler.expires_ms,
        is_private=handler.template.is_private or message.is_private,
    )
