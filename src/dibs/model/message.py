"""A message, and a message in one worker's hands.

A `Message` is a value: what the broker keeps and what travels between supervisor and executor. It knows
neither how a broker stores it nor how a task reads its body.
"""

from __future__ import annotations

import datetime as dt
import functools
import os
import time
from typing import Any

import msgspec

from dibs.model.headers import read_tags

#: What a job gets that names no priority: the middle, so that there is room on both sides.
DEFAULT_PRIORITY = 4
#: In seconds: a year and a bit. Further ahead, RabbitMQ's delay levels end.
LONGEST_DELAY = 400 * 86400.0
#: For how many seconds the ledger keeps what became of a job, unless its task says otherwise.
DEFAULT_KEEP = 86400.0
#: Ms between the making of an id and the hand-over of the job that it was made for.
_AT_ONCE = 100
#: Ids for which random numbers are fetched from the system at a time.
_FETCHED = 64


# No message leads back to itself, so the collector need not look at the tens of thousands that there may be.
class Message(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A job's form on the wire, or a plain message from elsewhere."""

    #: The payload as it came. A job's is `{"args": [...], "kwargs": {...}}` in JSON.
    body: bytes
    #: The queue's name, without the namespace.
    queue: str
    #: Job id: UUIDv7 or the caller's own. A plain message without an id gets one when it is received.
    id: str
    #: Task name; None for a plain message.
    task: str | None = None
    content_type: str | None = None
    #: The sender's headers. Names that begin with `dibs-` carry optional fields, such as the tags.
    headers: dict[str, Any] = {}
    #: Standard AMQP properties that have no field here (`correlation_id`, `reply_to`, `content_encoding`,
    #: `user_id`, `app_id`, `expiration`): carried, never acted on.
    properties: dict[str, Any] = {}
    #: 0 (last) to 9 (first).
    priority: int = DEFAULT_PRIORITY
    #: Which run the next one is, from 1.
    attempt: int = 1
    #: How many executors and workers this job has killed.
    crashes: int = 0
    #: It runs alone: it was there when an executor or a worker died. Should a worker die with it once more, that is
    #: put down to it.
    is_suspect: bool = False
    #: How often it came back without an outcome since it is a suspect, where that goes with the message: RabbitMQ
    #: counts anew what is published again.
    returns: int = 0
    #: When it was handed over, in ms since 1970; None where a stranger did not say.
    enqueued: int | None = None
    #: Not before this time, in ms since 1970.
    due: int | None = None
    #: Dead with reason `expired` if it has not started by then, in ms since 1970.
    expires: int | None = None
    #: Since when workers have seen it without knowing its task, in ms since 1970.
    unknown_since: int | None = None
    #: What the last failure said.
    error: str | None = None
    #: For how many seconds the ledger keeps it once it is done or cancelled; 0: not at all.
    keep: float = DEFAULT_KEEP
    #: Its arguments, result and error stay out of the ledger.
    is_private: bool = False

    @property
    def text(self) -> str:
        """The body as UTF-8 text.

        Raises:
            UnicodeDecodeError: the body is not UTF-8.
        """
        return self.body.decode()

    @property
    def tags(self) -> dict[str, str]:
        """The job's tags, as names and texts."""
        return read_tags(self.headers)

    def after_failure(self, error: str) -> Message:
        """Return it as it comes again after a run that failed: one attempt later, and cleared if it never killed."""
        return msgspec.structs.replace(
            self,
            attempt=self.attempt + 1,
            error=error,
            due=None,
            unknown_since=None,
            is_suspect=self.crashes > 0,
            returns=0,
        )

    def after_crash(self, error: str) -> Message:
        """Return it as it comes again after it killed an executor or a worker: no attempt is lost."""
        return msgspec.structs.replace(
            self, crashes=self.crashes + 1, error=error, due=None, unknown_since=None, is_suspect=True, returns=0
        )

    def json(self) -> Any:
        """Return the body decoded from JSON.

        Raises:
            msgspec.DecodeError: the body is not JSON.
        """
        return msgspec.json.decode(self.body)


class Delivery(msgspec.Struct, frozen=True, kw_only=True):
    """A message in one worker's hands. Only the consumer that received it can settle it."""

    message: Message
    #: Proof of this hold, made and read by the consumer alone. A later hold of the same job has another one.
    receipt: Any
    #: How often it came back without an outcome. Where `Capabilities.counts_deaths`, each time a worker died; else
    #: also when it was handed back. None: it did come back, and nobody counts how often.
    returns: int | None = 0


def now_ms() -> int:
    """Return the time in ms since 1970, the form in which stores keep times."""
    return time.time_ns() // 1_000_000


def to_datetime(ms: int | None) -> dt.datetime | None:
    """Return a stored time as an aware datetime in UTC."""
    return None if ms is None else dt.datetime.fromtimestamp(ms / 1000, dt.UTC)


class _Ids:
    """Makes job ids. The random part is fetched from the system for many at a time.

    Each fetch lets go of the interpreter, and the thread stands behind all others for it. A forked child fetches its
    own.
    """

    def __init__(self) -> None:
        #: The last time that was needed, in ms since 1970, and how ids begin then.
        self._beginning = 0, ""
        self._ends: list[str] = []
        os.register_at_fork(after_in_child=self._ends.clear)

    def make(self, now: int | None = None) -> str:
        """Return a new job id: a UUID of version 7, so that ids sort by the time they were made.

        Threads may call this at once.

        Args:
            now: the time in ms since 1970, from who has just asked for it.
        """
        if now is None:
            now = now_ms()
        made, beginning = self._beginning
        if made != now:
            digits = f"{now:012x}"
            beginning = f"{digits[:8]}-{digits[8:]}-7"
            self._beginning = now, beginning
        try:
            return beginning + self._ends.pop()
        except IndexError:
            return beginning + self._fetch()

    def _fetch(self) -> str:
        """Return what stands behind the time (RFC 9562, 5.7), and keep more of it.

        Of its 74 random bits, 24 are common to all that are fetched at a time, and 48 are each one's own.
        """
        digits, *own = os.urandom(6 * (_FETCHED + 1)).hex("-", 6).split("-")
        common = f"{digits[:3]}-8{digits[3:6]}-"
        end, *others = {common + each for each in own}
        self._ends += others
        return end


new_id = _Ids().make


def is_its_own(id: str, enqueued: int) -> bool:  # noqa: A002 -- the word of the API
    """Tell whether an id was made for the very job that was handed over then: no other one has had it before.

    So it is where the caller gave none. Both times are of one clock, so no other one's matters.

    Args:
        id: the job's.
        enqueued: in ms since 1970, perhaps rounded down to the second.
    """
    if len(id) != 36 or id[14] != "7" or (made := _made(id[:13])) is None:
        return False
    since = enqueued - made
    return -_AT_ONCE - 1000 * (enqueued % 1000 == 0) < since < _AT_ONCE


def enqueue_time(message: Message) -> dt.datetime | None:
    """Return when a message was enqueued. RabbitMQ keeps only the second if the id contains the millisecond."""
    if (enqueued := message.enqueued) is None:
        return None
    if enqueued % 1000 == 0 and is_its_own(message.id, enqueued):
        enqueued = _made(message.id[:13]) or enqueued
    return to_datetime(enqueued)


@functools.lru_cache(16)  # ids that are made together share it
def _made(begin: str) -> int | None:
    """Return the time that a UUIDv7 begins with, in ms since 1970."""
    try:
        return int(begin[:8] + begin[9:], 16)
    except ValueError:
        return None
