"""Jobs with an argument, a field or a step that this worker lacks. In a rolling deployment, a newer one has it.

The runner requeues such a job as it does one of an unknown task. No worker knows the parameters of the others.
"""

from msgspec import UNSET
from msgspec.structs import replace

from dibs.model.body import read_body
from dibs.model.headers import TICK_DISTANCE
from dibs.model.keys import Keys, read_keys, replace_keys
from dibs.model.message import Message, enqueue_time
from dibs.outcome import Dead, Outcome, RetryIn


def is_from_dibs(message: Message) -> bool:
    """Only dibs checks a call against the caller's code. An unknown argument from SQL or AMQP is usually a typo."""
    call = read_body(message.body)
    return call is not None and (call.names is not UNSET or not (call.args or call.kwargs))


def is_newer(message: Message, started: int) -> bool:
    """Tell whether a job was enqueued since a worker's start, which is in ms since 1970."""
    enqueued = enqueue_time(message)
    return enqueued is not None and round(enqueued.timestamp() * 1000) >= started


def longest_wait(message: Message, limit: float) -> float:
    """Return the seconds for which a job may be passed on. That of a schedule must not make the next tick skip."""
    distance = message.headers.get(TICK_DISTANCE)
    return min(limit, distance / 2000) if type(distance) is int and distance > 0 else limit


def without_derived_key(message: Message) -> Message:
    """Return the job without the unique key of its task, or valid calls would be merged into it and die with it.

    A worker that accepts the arguments adds the key again, and the job then keeps it. No worker could add one from
    `using(key=...)`. A debounced job takes the arguments of a later call, and no call is merged into a flow's member.
    """
    keys = read_keys(message.headers)
    if keys is None or not keys.unique or message.unknown_since is not None:
        return message
    if keys.has_own_key or keys.debounce or keys.is_member:
        return message
    return replace_keys(message, replace(keys.with_unique_of(Keys()), follows=""))


class UnknownArguments:
    """Keeps each ordered job of a task from blocking its key for the whole `limit`, which is in seconds."""

    def __init__(self, limit: float) -> None:
        self._limit_ms = round(limit * 1000)
        #: By task, when a job last died after the whole wait, in ms since 1970.
        self._given_up: dict[str | None, int] = {}

    def judge(self, delivered: Message, outcome: Outcome, now: int) -> Outcome:
        """Return the outcome, or a death in place of a retry if the job has queued behind one that waited in vain."""
        if not isinstance(outcome, RetryIn):
            if (delivered.unknown_since or now) + self._limit_ms <= now:
                self._given_up[delivered.task] = now
            return outcome
        keys, arrived = read_keys(delivered.headers), delivered.enqueued or now
        if keys is not None and keys.is_ordered and arrived <= self._given_up.get(delivered.task, 0):
            return Dead("bad-arguments", outcome.message.error or "")
        return outcome
