"""Jobs with an argument that this worker's code lacks. In a rolling deployment, a newer worker can run them.

The runner requeues such a job as it does one of an unknown task. No worker knows the parameters of the others.
"""

from __future__ import annotations

import re

from dibs.model.keys import read_keys
from dibs.model.message import Message, enqueue_time
from dibs.outcome import Dead, Outcome, RetryIn

#: How `dibs_enqueue` begins a body. PostgreSQL writes a space after a key, and the encoder of dibs never does.
_FROM_SQL = re.compile(rb'\{"args":\[\],"kwargs":\{"(?:[^"\\]|\\.)*+": ')


def may_be_newer(message: Message, started: int) -> bool:
    """Tell whether dibs has enqueued a job since a worker's start, which is in ms since 1970.

    Only dibs checks a call against the caller's code. An unknown argument from SQL or AMQP is more likely a typo.
    """
    if "type" in message.properties or _FROM_SQL.match(message.body):
        return False
    enqueued = enqueue_time(message)
    return enqueued is not None and round(enqueued.timestamp() * 1000) >= started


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
