"""Finds the prepared calls that one call or one result waits for, and writes the body that names them."""

from collections.abc import Iterable
from itertools import islice
from typing import Any

from dibs.client.placeholder import Placeholder, input_of
from dibs.errors import BadOption
from dibs.job import Job, Prepared
from dibs.model import codec, flows
from dibs.model.flows import Stencil, check_count

#: The calls of `using(after=...)`, each with whether it must succeed.
After = tuple[tuple[Prepared[Any], bool], ...]

_OF_JOB = "A job that is already enqueued cannot be waited for. Write task.prepare(...) instead of task.enqueue(...)"


class Inputs:
    """The inputs of one call or result."""

    def __init__(self, after: After = ()) -> None:
        self.stencil = Stencil()
        #: By `id()`. Two calls with the same job id are both kept, so that the enqueue can refuse them.
        self._calls: dict[int, Prepared[Any]] = {}
        #: `encode` has met an `.ended`.
        self.has_ended = False
        self._encode = codec.encoder_with(self._write)
        for call, must_succeed in after:
            self._calls[id(call)] = call
            self.stencil.add(call.id, must_succeed=must_succeed)

    def calls(self, namespace: str) -> tuple[Prepared[Any], ...]:
        """Return the calls in the order of their first use, or raise `BadOption` for one of another namespace."""
        for call in self._calls.values():
            if (own := call._namespace) != namespace:  # noqa: SLF001 -- not part of the public interface
                raise BadOption(
                    f"Task {call.message.task} has the namespace {own!r}, so a job of the namespace {namespace!r} "
                    "cannot wait for it. Give both apps one namespace and separate queues, or let the first task "
                    "enqueue the second."
                )
        return tuple(self._calls.values())

    def encode(self, value: Any) -> bytes:
        """Return a value as JSON with the texts of its placeholders. It raises as `ENCODER.encode` does."""
        return self._encode(value)

    def _write(self, placeholder: Any) -> str:
        call, must_succeed = input_of(placeholder)
        self._calls[id(call)] = call
        self.has_ended |= not must_succeed
        return self.stencil.placeholder(call.id, must_succeed=must_succeed, is_private=call.message.is_private)


def read_after(given: object) -> After:
    """Check the value of `using(after=...)`.

    Raises:
        BadOption: an item is neither a prepared call nor its `.ended`.
        MessageTooLarge: there are too many.
    """
    is_many = isinstance(given, Iterable) and not isinstance(given, Placeholder | str)
    items = list(islice(given, flows.MOST_JOBS + 2)) if is_many and isinstance(given, Iterable) else [given]
    check_count(len(items))
    return tuple(map(_read_one, items))


def _read_one(item: object) -> tuple[Prepared[Any], bool]:
    if isinstance(item, Prepared):
        return item, True
    if isinstance(item, Placeholder):
        call, is_output = input_of(item)
        if is_output:
            raise BadOption("using(after=...) takes the prepared call itself. Remove .output.")
        return call, False
    if isinstance(item, Job):
        raise BadOption(f"using(after=...): {_OF_JOB}.")
    raise BadOption(
        f"using(after=...) takes prepared calls or their .ended, as in after=[task.prepare(1)], not this "
        f"{type(item).__name__}."
    )


def explain_mistake(values: Iterable[Any]) -> str:
    """Return advice, with a leading space, if refused arguments have a job in place of a placeholder."""
    pending = list(values)
    for value in islice(pending, 1000):
        if isinstance(value, Job):
            return f" {_OF_JOB}, and pass its .output."
        if isinstance(value, list | tuple | dict):
            pending += islice(value.values() if isinstance(value, dict) else value, 10)
    return ""
