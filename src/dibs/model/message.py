"""A message and its delivery to a worker. Neither knows how a broker stores it or how a task reads its body."""

import datetime as dt
import functools
import os
import time
from typing import Any, Protocol, overload
lazy import json

import msgspec

from dibs.model.headers import SNOOZES, read_tags
from dibs.model.values import Value
from dibs.system.forks import PerProcess

#: The middle of the range, which leaves room on both sides.
DEFAULT_PRIORITY = 4
#: In seconds. RabbitMQ's delay levels reach no further.
LONGEST_DELAY = 400 * 86400.0
#: Seconds for which the ledger keeps a finished job.
DEFAULT_KEEP = 86400.0
_EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
#: The end of the year 9999. Some producers use a later time for "never".
_LAST_MS = 253_402_300_799_999
#: The most milliseconds between the creation of an id and the enqueue of its job.
_AT_ONCE = 100
#: The number of ids per request for random bytes.
_FETCHED = 64


# A message is never part of a cycle, so the garbage collector can skip it.
class Message(msgspec.Struct, Value, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A job as the broker stores it, or a raw message from any program."""

    #: The payload. A job's is `{"args": [...], "kwargs": {...}}` in JSON.
    body: bytes
    #: The queue's name, without the namespace.
    queue: str
    #: Job id: UUIDv7 or the caller's own. A raw message without an id gets one when it is received.
    id: str
    #: Task name; None for a raw message.
    task: str | None = None
    content_type: str | None = None
    #: The sender's headers. Names that begin with `dibs-` carry optional fields, such as the tags.
    headers: dict[str, Any] = {}
    #: Standard AMQP properties that have no field here (`correlation_id`, `reply_to`, `content_encoding`,
    #: `user_id`, `app_id`, `expiration`): passed on, never interpreted.
    properties: dict[str, Any] = {}
    #: 0 (last) to 9 (first).
    priority: int = DEFAULT_PRIORITY
    #: The number of the next attempt, from 1.
    attempt: int = 1
    #: How many executors and workers this job has killed.
    crashes: int = 0
    #: The job runs alone, because it was held when an executor or a worker died. The next death counts as its crash.
    is_suspect: bool = False
    #: Redeliveries since it became a suspect. RabbitMQ's own count restarts when a message is published again.
    returns: int = 0
    #: When it was enqueued, in ms since 1970; None if another program sent it without a time.
    enqueued: int | None = None
    #: The earliest start, in ms since 1970.
    due: int | None = None
    #: Dead with reason `expired` if it has not started by then, in ms since 1970.
    expires: int | None = None
    #: When a worker first received it without knowing its task or one of its arguments, in ms since 1970.
    unknown_since: int | None = None
    #: The error of the last failure.
    error: str | None = None
    #: Seconds for which the ledger keeps it after it is done or cancelled.
    keep: float = DEFAULT_KEEP
    #: Its arguments, tags, headers, result and error stay out of the ledger.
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
        """Return the message for the attempt after a failure. It stays a suspect only if it has crashed."""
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
        """Return the message for the run after a crash, which costs no attempt."""
        return msgspec.structs.replace(
            self, crashes=self.crashes + 1, error=error, due=None, unknown_since=None, is_suspect=True, returns=0
        )

    def json(self) -> Any:
        """Return the body decoded from JSON, as `json.loads` reads it.

        Raises:
            msgspec.DecodeError: the body is not JSON.
        """
        try:
            return msgspec.json.decode(self.body)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            pass
        try:  # slower, but it also reads UTF-16 and UTF-32, a byte order mark, NaN and half a surrogate pair
            return json.loads(self.body)
        except (ValueError, RecursionError) as error:
            raise msgspec.DecodeError(f"JSON is malformed: {error}") from None


class Delivery(msgspec.Struct, frozen=True, kw_only=True):
    """A message that a worker holds. Only the consumer that received it can settle it."""

    message: Message
    #: Identifies this delivery to its consumer. A redelivery has another receipt.
    receipt: Any
    #: The number of redeliveries; None if there were some, but the broker does not count them. With
    #: `Capabilities.counts_deaths` each one means that a worker died; otherwise requeues count too.
    returns: int | None = 0
    #: When the gate of an SQL broker let the job pass, in ms on its clock. 0 for any other delivery.
    granted: int = 0
    #: Its release gives the start back to its rate. See `rates.as_unstarted`.
    is_unstarted: bool = False


def without_headers(message: Message, *names: str) -> Message:
    """Return the message without these headers."""
    if message.headers.keys().isdisjoint(names):
        return message
    headers = {name: value for name, value in message.headers.items() if name not in names}
    return msgspec.structs.replace(message, headers=headers)


class _Clock(Protocol):
    def time_ns(self) -> int: ...


#: `dibs.testing` replaces it for the duration of a test.
clock: _Clock = time


def now_ms() -> int:
    """Return the time in ms since 1970, the form in which stores keep times."""
    return clock.time_ns() // 1_000_000


@overload
def to_datetime(ms: int) -> dt.datetime: ...
@overload
def to_datetime(ms: int | None) -> dt.datetime | None: ...
def to_datetime(ms: int | None) -> dt.datetime | None:
    """Return a stored time as an aware datetime in UTC. `fromtimestamp` would fail on Windows after the year 3000."""
    return None if ms is None else _EPOCH + dt.timedelta(milliseconds=min(ms, _LAST_MS))


class _Ids:
    """Creates job ids. Random bytes are fetched in batches, because each fetch releases the GIL."""

    def __init__(self) -> None:
        #: The time of the last id, in ms since 1970, and the prefix for that time.
        self._beginning = 0, ""
        self._ends = PerProcess[list[str]](list)

    def make(self, now: int | None = None) -> str:
        """Return a new UUIDv7, which sorts by its time `now` (ms since 1970). Thread-safe."""
        if now is None:
            now = now_ms()
        made, beginning = self._beginning
        if made != now:
            digits = f"{now:012x}"
            beginning = f"{digits[:8]}-{digits[8:]}-7"
            self._beginning = now, beginning
        try:
            return beginning + self._ends.get().pop()
        except IndexError:
            return beginning + self._fetch()

    def _fetch(self) -> str:
        """Return the random part of an id (RFC 9562, 5.7), and store a batch of further ones.

        A batch shares 24 of the random bits, and 48 differ for each id.
        """
        digits, *own = os.urandom(6 * (_FETCHED + 1)).hex("-", 6).split("-")
        common = f"{digits[:3]}-8{digits[3:6]}-"
        end, *others = {common + each for each in own}
        self._ends.get().extend(others)
        return end


new_id = _Ids().make


def is_its_own(id: str, enqueued: int) -> bool:  # noqa: A002 -- the word of the API
    """Tell whether dibs generated this id for the job enqueued at that time, so that no earlier job had it.

    `enqueued` is in ms since 1970 and may be rounded down to the second. Both times come from the producer's clock.
    """
    if len(id) != 36 or id[14] != "7" or (made := _made(id[:13])) is None:
        return False
    since = enqueued - made
    return -_AT_ONCE - 1000 * (enqueued % 1000 == 0) < since < _AT_ONCE


def was_sent_again(message: Message) -> bool:
    """Tell whether a job has lost its first place in its queue: by a retry, a crash, a snooze or an unknown task."""
    is_retry = message.attempt > 1 or message.crashes > 0
    return is_retry or SNOOZES in message.headers or message.unknown_since is not None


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
