"""Which jobs are private: those that were stored as such, and those whose task the app now declares as private.

The stored mark decides what a broker keeps, so the handle of an unmarked job still gets its result or its error.
Everything that is shown or logged follows `PrivateTasks`. See `dibs.ledger.privacy` for what that leaves out.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from dibs.model.message import Message
from dibs.outcome import FannedOut, Outcome, RetryIn


class PrivateTasks:
    """The names of an app's private tasks."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        #: Replaced, never changed, because other threads read it while a task is registered.
        self.names = frozenset(names)

    def declare(self, name: str, *, is_private: bool) -> None:
        """Record the option of a task that has been registered."""
        if is_private != (name in self.names):
            self.names ^= {name}

    def mark(self, message: Message) -> Message:
        """Return a message as it must be shown and logged."""
        return replace(message, is_private=True) if message.task in self.names else message

    def to_store(self, message: Message, outcome: Outcome) -> Outcome:
        """Return the outcome of a delivered message without the mark that `mark` has added for its run."""
        if isinstance(outcome, RetryIn | FannedOut) and message.task in self.names and not message.is_private:
            return replace(outcome, message=replace(outcome.message, is_private=False))
        return outcome
