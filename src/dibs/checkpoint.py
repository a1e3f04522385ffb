"""A value that a job keeps from one run to the next. See `dibs.execution.checkpoints` for a running job."""

from typing import Generic, TypeVar

from dibs.errors import UsageError

T = TypeVar("T")


class Checkpoint(Generic[T]):
    """The default of a task's keyword-only parameter. The job's next run receives what the last one has saved.

    The parameter's annotation, such as `Checkpoint[int]`, restores the value. A direct call stores nothing.

    Args:
        start: the value until the job saves another.
    """

    def __init__(self, start: T) -> None:
        self._value = start
        #: It belongs to a task's signature, so all calls would share its value.
        self._is_default = False

    def __repr__(self) -> str:
        """Leave out the value, which may be private."""
        return "Checkpoint(...)"

    @property
    def value(self) -> T:
        """The value that was last saved, in this run or an earlier one. After a crash it may be slightly older."""
        return self._value

    def save(self, value: T) -> None:
        """Record that the work up to `value` is finished and durable.

        Coroutines and any thread of the run can make the call. It does not wait for the broker, except in the
        first seconds of a run that follows a crash.

        Raises:
            JobInterrupted: the value is saved, and the job will continue in another run. Let it propagate.
            BadArguments: the value has no JSON form, or does not fit the annotation.
            MessageTooLarge: the job's checkpoints would have over 32 KiB of JSON. The earlier value stays.
            UsageError: the call is inside a transaction of Django that the run has opened on this thread, or in a
                forked child.
        """
        if self._is_default:
            raise UsageError("This Checkpoint is a parameter's default. Call the task, not its undecorated function.")
        self._value = value
