"""Every error that dibs raises, as one tree.

    DibsError
    ├── UsageError              the call or the command was wrong; nothing was done
    │   ├── BadURL              an invalid broker URL
    │   ├── BadName             an invalid queue name, task name or job id
    │   ├── BadOption           an option with an invalid value
    │   ├── BadTask             a function that cannot be a task or a hook
    │   ├── BadArguments        a call that doesn't fit the task, or a value without a JSON form
    │   ├── UnknownTask         no task of that name is registered
    │   ├── UnknownQueue        a queue that is neither a task's nor declared
    │   ├── UnknownSchedule     no schedule has that name
    │   └── AppNotFound         `module:app` cannot be imported or is not a Dibs
    ├── SecretError             a secret has no key, or cannot be read
    ├── ResultError             a job has no result to return
    │   ├── JobFailed           it is dead: it failed, crashed, expired, was buried …
    │   ├── ResultCancelled     it was cancelled
    │   ├── ResultNotKept       its result, or a part of its stream, was not kept or has been deleted
    │   ├── ResultPending       it did not finish within the timeout
    │   └── UnknownJob          it was never enqueued, or its record has been deleted
    └── BrokerError             the broker could not do it
        ├── BrokerUnavailable   not reachable, or gone: nothing was stored
        ├── BrokerBusy          reachable, but would not take it in time: nothing was stored
        ├── HandoverUncertain   it may or may not be stored: enqueue again with the same ids
        ├── AccessRefused       login, virtual host or permission refused
        ├── StoreUnusable       the database can't be used as it is
        │   └── StoreGone       the open file was removed, replaced or migrated
        ├── QueueMismatch       the queue exists in a form that can't be used
        ├── MessageTooLarge     the body or the headers are over a limit
        ├── JobExists           the caller's own job id is taken
        ├── LedgerUnavailable   this broker keeps no ledger, or does not let this user read it
        └── ReceiptLost         the delivery no longer belongs to this worker

`Retry`, `Snooze`, `Bury`, `JobTimeout`, `JobCancelled` and `JobInterrupted` end a running task. They derive from
`BaseException` instead.
"""

from collections.abc import Callable, Collection, Sequence

from dibs.model.message import Delivery
lazy from dibs.model.tracebacks import cause_class, error_class, member_gists, outer_gist, raised_in


class DibsError(Exception):
    """The root of all errors that dibs raises."""

    def __reduce__(self) -> tuple[Callable[..., DibsError], tuple[object, ...], dict[str, object]]:
        """Support pickling, also for subclasses whose `__init__` takes more than the message."""
        return _again, (type(self), self.args), self.__dict__


def _again(kind: type[DibsError], args: tuple[object, ...]) -> DibsError:
    error = kind.__new__(kind)
    error.args = args  # not through __new__: `ResultPending` is an OSError too, whose own drops them
    return error


class UsageError(DibsError):
    """The call or the command was wrong. Nothing was done."""


class BadURL(UsageError):
    """A broker URL is invalid, or names an unsupported broker."""


class BadName(UsageError):
    """A queue name, task name or job id is empty, too long, or has characters that a broker does not accept."""


class BadOption(UsageError):
    """An option has an invalid value."""


class BadTask(UsageError):
    """A function cannot be a task or a hook, for example because it is a method or its name is taken."""


class BadArguments(UsageError):
    """A call does not fit the task's signature, or an argument, tag or header is invalid."""

    #: A running job has saved a value that is refused. A retry would only repeat its work.
    _is_final = False


class UnknownTask(UsageError):
    """No task of that name is registered in this app."""


class UnknownQueue(UsageError):
    """A queue is neither a task's nor declared with `app.queue` or `@app.consumer`."""


class UnknownSchedule(UsageError):
    """No schedule has that name."""


class AppNotFound(UsageError):
    """`module:app` cannot be imported, or is not a `Dibs`."""


class SecretError(DibsError):
    """A `Secret` cannot be made or read: a key is missing or invalid, or its token is damaged or has another type.

    The message names a key by its id. In a task, this is an ordinary failure, so the job is retried.
    """


class ResultError(DibsError):
    """A job has no result to return."""

    def __init__(self, text: str, *, id: str) -> None:  # noqa: A002 -- the word of the API
        super().__init__(text)
        #: The job's id.
        self.id = id


class JobFailed(ResultError):
    """The job is a dead letter: it failed for the last time, crashed, expired or was buried."""

    def __init__(self, text: str, *, id: str, reason: str, error: str) -> None:  # noqa: A002
        name, message = raised_in(error)
        own = ": ".join(filter(None, (name, message.strip())))
        said = (outer_gist(error) if cause_class(error) else own).strip()
        if members := member_gists(error):
            said += f", from {members}"
        super().__init__(f"{text}: {said}" if said else f"{text}.", id=id)
        #: The exception's type, without its module; "" if nothing was raised.
        self.type_name = name
        #: The exception's full class path, as in `shop.errors.OutOfStock`; None if nothing was raised.
        self.error_class = error_class(error)
        #: The exception's message, or a description if nothing was raised; "" for a private task.
        self.message = message
        #: Why the job is dead: "failed", "buried", "crashed", "expired" and so on.
        self.reason = reason
        #: The stored error, with its traceback if the task raised it.
        self.traceback = error


class ResultCancelled(ResultError):
    """The job was cancelled."""


class ResultNotKept(ResultError):
    """The job is done, but its result is not available; or items of its stream are gone. The message says why."""


class ResultPending(ResultError, TimeoutError):
    """The job did not finish within the timeout."""


class UnknownJob(ResultError):
    """No job has this id. It was never enqueued on this broker, or its record has been deleted."""


class BrokerError(DibsError):
    """The broker could not perform the operation."""


class BrokerUnavailable(BrokerError):
    """The broker is not reachable. Nothing was stored."""


class BrokerBusy(BrokerError):
    """The broker is reachable but did not accept the messages within `handover_timeout`. Nothing was stored."""


class HandoverUncertain(BrokerError):
    """The broker did not confirm the messages, so they may or may not be stored.

    Enqueue them again with the same ids. The tasks must be idempotent.
    """

    def __init__(self, text: str, *, ids: Sequence[str]) -> None:
        super().__init__(text)
        #: Ids of the jobs in doubt; the others of the call are stored.
        self.ids = tuple(ids)


class AccessRefused(BrokerError):
    """The broker refuses this user, virtual host or operation."""


class StoreUnusable(BrokerError):
    """The database is foreign, too new, read-only, full, damaged, or on a network file system."""


class StoreGone(StoreUnusable):
    """The open database was removed, replaced, or migrated by another version of dibs. Nothing was stored.

    A worker exits and must be restarted. A producer opens a replaced file with its next call; in the other cases it
    must be restarted too.
    """


class QueueMismatch(BrokerError):
    """A queue exists with a type or arguments that dibs cannot use."""


class MessageTooLarge(BrokerError):
    """The body, the headers or the checkpoints of a message are over a limit. Nothing of the call was stored."""


class JobExists(BrokerError):
    """The job id that the caller chose is already in use. Nothing of the call was stored."""

    def __init__(self, text: str, *, ids: Collection[str]) -> None:
        super().__init__(text)
        #: The ids that are taken.
        self.ids = tuple(ids)


class LedgerUnavailable(BrokerError):
    """This broker keeps no ledger, or does not let this user read or write it. Everything else works."""


class ReceiptLost(BrokerError):
    """A consumer settled deliveries that it no longer holds. The rest of the batch is settled.

    Their jobs are unchanged, and the broker delivers them again.
    """

    def __init__(self, deliveries: Sequence[Delivery]) -> None:
        ids = ", ".join(delivery.message.id for delivery in deliveries)
        super().__init__(f"This consumer no longer holds these jobs: {ids}. Their outcomes were not stored.")
        #: The deliveries whose outcome was refused.
        self.deliveries = tuple(deliveries)
