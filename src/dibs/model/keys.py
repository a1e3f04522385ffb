"""The keys of a unique or limited job, as its message carries them in the header `dibs-keys`.

A job with keys is a gated job. The keys stay the same over retries, replays and moves. They contain digests of the
arguments, which can be guessed, so only the labels may be shown.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from dibs.errors import BadOption
from dibs.model.amounts import check_integer
from dibs.model.headers import FLOW
from dibs.model.message import Message

KEYS = "dibs-keys"
#: Only in a prepared call. See `dibs.functions.key_parts`.
DRAFT = "dibs-draft"
#: The label of a private job's keys.
PRIVATE = "private"
#: In characters.
MAX_LIMIT_NAME, MAX_LABEL = 200, 120
MAX_RUNNING = 1_000_000_000
#: The JSON of a key that is given by hand may be as large as the arguments, from which other keys are made.
MAX_KEY_BYTES = 512 * 1024 * 1024
#: The most queues in which one job waits. Its headers must fit one AMQP frame.
_MAX_QUEUES = 100

_Digest = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{0,64}\Z")]
_Label = Annotated[str, msgspec.Meta(max_length=MAX_LABEL)]


class Keys(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The unique key and the limit of one job. At least one of them is set."""

    #: A digest of the task's name and the key; "" if the job is not unique.
    unique: _Digest = ""
    #: The key for people, as in `customer_id=7`.
    unique_label: _Label = ""
    #: `while_running="skip"`: a call that meets a running job is dropped.
    skips: bool = False
    #: The id of the job that enqueued this one with its own key. The call is never merged into that job.
    follows: str = ""
    #: The job belongs to a flow. It waits for its key, but it is never merged, and no call is merged into it.
    is_member: bool = False
    #: The limit's name; "" if the job is not limited.
    limit: Annotated[str, msgspec.Meta(max_length=MAX_LIMIT_NAME)] = ""
    #: A digest of the limit's name and the values of `by`.
    by: _Digest = ""
    by_label: _Label = ""
    #: The limit's number in the producer's code. It counts only if no worker declares one and none is set by hand.
    running: Annotated[int, msgspec.Meta(ge=1, le=MAX_RUNNING)] = 1
    #: No running worker declared the limit when the job was delivered.
    is_undeclared: bool = False
    #: A worker added keys that the producer had not sent.
    is_late: bool = False
    #: The queues of all its calls, if they differ. A worker of any of them may take the job into that queue.
    queues: tuple[str, ...] = ()

    @property
    def limit_key(self) -> str:
        """The key that jobs of this limit and value share, or "". It never equals a unique key."""
        return self.limit and f"{self.limit}:{self.by}"

    def capacities(self, numbers: Mapping[str, int]) -> dict[str, int]:
        """Return each key with the number of jobs that may hold it. `numbers` has the current limits by name."""
        capacities = {self.unique: 1} if self.unique else {}
        if self.limit:
            capacities[self.limit_key] = numbers.get(self.limit, self.running)
        return capacities

    def waits_in(self, own: str) -> tuple[str, ...]:
        """Return the queues whose workers may start the job, beginning with its own."""
        return tuple(dict.fromkeys((own, *self.queues))) if self.queues else (own,)

    def with_queue(self, own: str, called: str) -> Keys:
        """Return the keys of a job in the queue `own` after a call for the queue `called` was merged into it."""
        queues = self.waits_in(own)
        return self if called in queues else replace(self, queues=(*queues[: _MAX_QUEUES - 1], called))


def read_keys(headers: Mapping[str, Any]) -> Keys | None:
    """Return the keys in these headers. An invalid header counts as none."""
    if KEYS not in headers:
        return None
    try:
        keys = msgspec.convert(headers[KEYS], Keys)
    except (msgspec.ValidationError, UnicodeError):
        return None
    return keys if (keys.unique or keys.limit) and keys.limit.isprintable() else None


def with_keys(message: Message, keys: Keys) -> Message:
    """Return the message with these keys."""
    if keys.unique and FLOW in message.headers:
        keys = replace(keys, is_member=True)
    return replace(message, headers={**message.headers, KEYS: msgspec.to_builtins(keys)})


def mark_undeclared(message: Message, declared: Container[str]) -> Message:
    """Return a job for delivery, with `Keys.is_undeclared` as it is now. `declared` has the workers' limits."""
    keys = read_keys(message.headers)
    if keys is None or not keys.limit or keys.is_undeclared == (keys.limit not in declared):
        return message
    return with_keys(message, replace(keys, is_undeclared=not keys.is_undeclared))


def check_limit_name(name: object) -> str:
    """Return the name of a limit, or raise `BadOption`."""
    if isinstance(name, str) and 0 < len(name) <= MAX_LIMIT_NAME and name.isprintable():
        return name
    raise BadOption(f"Invalid limit name {name!r:.80}. Use 1 to {MAX_LIMIT_NAME} printable characters.")


def check_running(name: str, running: object) -> int:
    """Return the number of a limit, or raise `BadOption`."""
    advice = ". To stop its jobs, pause their queue" if type(running) is int and running == 0 else ""
    rule = f"an integer from 1 to {MAX_RUNNING:,}"
    if isinstance(running, bool):
        raise BadOption(f"Limit {name!r}: running={running}: must be {rule}, not bool.")
    return check_integer(f"Limit {name!r}: running", running, 1, MAX_RUNNING, rule + advice)
