"""A job's output, which any process can read while the job runs. See `dibs.client.streams` for the readers."""

from types import GenericAlias, SimpleNamespace
from typing import TYPE_CHECKING, Any, Generic, TypeVar, get_type_hints

import msgspec

from dibs.current import IN_STEP, RUNNING, is_beside_job, message_of, watch_of
from dibs.errors import BadName, BadTask, LedgerUnavailable, UsageError
from dibs.functions.places import Place
from dibs.model.values import Value
from dibs.process.lazy_property import LazyProperty

T = TypeVar("T")

#: The most characters of a stream's name.
_NAME_CHARACTERS = 100


class Stream(Generic[T]):
    """A named output that each job has. Declare it with the type of its items, as in `Stream[str]("tokens")`.

    Each run writes it again from the job's last checkpoint, and readers are told which items to replace.

    Args:
        name: up to 100 printable characters.

    Raises:
        UsageError: the type in brackets is missing.
        BadName: the name is invalid.
    """

    _name: str
    _hint: Any

    def __init__(self, name: str) -> None:
        raise UsageError(
            f"A stream needs the type of its items in brackets. Write Stream[str]({name!r:.120}), with your type. "
            "The annotation of a variable is not enough."
        )

    if not TYPE_CHECKING:

        def __class_getitem__(cls, kind: Any) -> GenericAlias:
            """Return a class that passes its type on. That of `typing` sets it only after `__init__`."""
            return _Typed(cls, kind)

    def __repr__(self) -> str:
        """Name the stream."""
        return f"Stream({self._name!r})"

    @LazyProperty
    def _items(self) -> Place:
        """Made at the first use, when the names in the type's own annotations exist."""
        subject = f"An item of stream {self._name!r}"
        try:
            hint = get_type_hints(SimpleNamespace(__annotations__={"item": self._hint}), {}, include_extras=True)[
                "item"
            ]
        except NameError as error:
            raise BadTask(f"{subject} can't be resolved: {error}. Write the type without quotes.") from None
        return Place(hint, subject, "item")

    def write(self, item: T) -> None:
        """Append an item to the running job's stream, without waiting for the broker. Outside a job, do nothing.

        Raises:
            BadArguments: the item cannot be sent, or does not fit the stream's type. It causes no retry.
            MessageTooLarge: the item has over 1 MiB of JSON, or the job has written 64 MiB. The job becomes a dead
                letter, even if the task catches this.
            UsageError: the job is private or has `keep=0`, or its run has ended. Or the caller is a forked child,
                or a thread without the job's context.
            LedgerUnavailable: the URL has `ledger=off`.
        """
        __tracebackhide__ = True
        if (job := RUNNING.get(None)) is None:
            if is_beside_job():
                raise UsageError(
                    f"Stream {self._name!r} got an item from a thread that belongs to no job. Give the thread the "
                    "job's context, as in pool.submit(contextvars.copy_context().run, function, argument)."
                )
            return
        message, watch = message_of(job), watch_of(job)
        if message.is_private or message.keep <= 0:
            option, why = ("private=True", "is never stored") if message.is_private else ("keep=0", "ends with it")
            raise UsageError(
                f"Job {message.id} cannot write to stream {self._name!r}: with {option}, a job's output {why}. "
                "Remove that option from the task."
            )
        if not watch.has_ledger:
            raise LedgerUnavailable(f"Stream {self._name!r} needs the ledger. Remove ledger=off from the URL.")
        data = self._items.write_item(item)
        (watch.journal or watch.open_journal(message, {})).write(self._name, data)
        if (step := IN_STEP.get(None)) is not None and step.watch is watch:
            step.items.setdefault(self._name, []).append(data)
        watch.send_journal()


class _Typed(GenericAlias):
    """`Stream[T]` at run time."""

    def __call__(self, name: str) -> Any:
        if not (isinstance(name, str) and name.isprintable() and 0 < len(name) <= _NAME_CHARACTERS):
            raise BadName(f"Stream name {name!r:.120}: must have 1 to {_NAME_CHARACTERS} printable characters.")
        if len(self.__args__) != 1:
            raise UsageError(f"Stream {name!r} takes one type. For several, write a union, as in Stream[A | B].")
        kind: Any = self.__origin__
        stream = kind.__new__(kind)
        stream._name = str.__str__(name)  # noqa: SLF001 -- msgspec does not write a subclass of str
        stream._hint = self.__args__[0]  # noqa: SLF001
        return stream


class Chunk(msgspec.Struct, Value, Generic[T], frozen=True, kw_only=True):
    """A change of a stream. Apply it with `seen[chunk.start:] = chunk.items`."""

    #: Pass it as `after` to continue behind this chunk, in any process.
    id: str
    #: The number of earlier items that stay. If the reader has more, a later run of the job has replaced them.
    start: int
    items: list[T]


def name_of(stream: Stream[Any]) -> str:
    """Return a stream's name."""
    return stream._name  # noqa: SLF001 -- not part of the public interface


def decode_items(stream: Stream[T], items: list[bytes]) -> list[T]:
    """Return stored items as the stream's type says."""
    return list(map(stream._items.read_item, items))  # noqa: SLF001 -- not part of the public interface
