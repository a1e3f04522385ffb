"""The start mark, by which a job with `on_crash="bury"` does not run again after a lost run. No I/O.

Its executor waits until the broker has stored the mark, and only then calls the task. A delivery that finds a mark
is buried. Counts of redeliveries cannot replace it, because they include jobs that were only prefetched.
"""

from typing import Literal

from msgspec.structs import replace

from dibs.model.headers import STARTED
from dibs.model.message import Message, new_id
from dibs.outcome import Dead, Run

#: "stored": this delivery may start. "found": an earlier one has started. "lost": the broker has taken it back.
MarkAnswer = Literal["stored", "found", "lost"]


def with_start_mark(message: Message) -> Message:
    """Return the message of a job whose current attempt has started."""
    return replace(message, headers={**message.headers, STARTED: message.attempt})


def with_void_mark(message: Message) -> Message:
    """Return a job that may start again. The new value also voids a mark that a broker keeps outside the message."""
    return replace(message, headers={**message.headers, STARTED: new_id()})


def has_start_mark(message: Message) -> bool:
    """Return whether the message says that its current attempt has started."""
    return message.headers.get(STARTED) == message.attempt


def bury_lost_run(
    cause: str = "The worker died or lost its connection after this job had started.", run: Run | None = None
) -> Dead:
    """Return the outcome of a job that has a start mark, and whose run has no outcome."""
    return Dead("crashed", f'The run was lost, and on_crash="bury" does not repeat it. {cause}', run=run)
