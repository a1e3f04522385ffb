"""The body of a job: `{"args": [...], "kwargs": {...}}` in JSON, with the call as its caller wrote it. No I/O.

dibs adds the keys `names` and `fixes`, and a member of a flow can have further ones, which `dibs.model.flows` sets. A
decorated function gets its keywords by position. So its body has them by position too, and the header `KEYWORDS` has
their names.
"""

from collections.abc import Callable, Mapping
from typing import Any, cast

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from dibs.model.codec import ENCODER, one_line
from dibs.model.headers import KEYWORDS
from dibs.model.stored_values import CHECKED

_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class Unreadable(Exception):
    """A body that is not a job's: no JSON, or not of the form `{"args": [...], "kwargs": {...}}`."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"The body is not a job's {{'args': [...], 'kwargs': {{...}}}}: {reason}")
        self.reason = reason


class Arguments(msgspec.Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    """The body of a job that can run, with the JSON of each value. Another program may omit any key.

    Other keys are refused: with a misspelt key, the task would run with its defaults.
    """

    args: list[msgspec.Raw] = []
    kwargs: dict[str, msgspec.Raw] = {}
    #: The parameters of the first `args`; the others are for `*args`. It also says that dibs has checked the values.
    names: list[str] | UnsetType = UNSET
    #: Those of each value in `args` and `kwargs`, if any has some. See `dibs.model.stored_values`.
    fixes: list[msgspec.Raw] | UnsetType = UNSET

    def each_fix(self) -> list[bytes]:
        """Return the fixes of each value."""
        count = len(self.args) + len(self.kwargs)
        if self.fixes and len(self.fixes) == count:
            return list(map(bytes, self.fixes))
        return [b"" if self.names is UNSET else CHECKED] * count


class Awaited(msgspec.Struct, frozen=True, omit_defaults=True):
    """The inputs of a job that waits for others."""

    #: Each job once, with its flags. A placeholder names a position in this list.
    jobs: list[tuple[str, int]]
    marker: str = ""
    #: Milliseconds from the release to the earliest start.
    delay: int = 0
    #: The `max_result_bytes` of a job that has fanned out; 0 for the default.
    most_bytes: int = 0


class Body(Arguments, frozen=True, forbid_unknown_fields=False, gc=False):
    """Any job's body."""

    #: What the task returned, if it fanned out, and its fixes.
    result: msgspec.Raw = msgspec.Raw()
    result_fixes: msgspec.Raw = msgspec.Raw()
    inputs: Awaited | None = None
    #: Why the job did not get its arguments.
    problem: str = ""

    def encode(self) -> bytes:
        """Return the JSON, with only those keys of flows that have a value."""
        parts = msgspec.structs.asdict(self).items()
        return ENCODER.encode({key: part for key, part in parts if part or (key in _OF_CALL and part is not UNSET)})

    def only_call(self) -> Body:
        """Return the body without the keys of flows."""
        return Body(self.args, self.kwargs, self.names, self.fixes)


_OF_CALL = Arguments.__struct_fields__
_ARGUMENTS, _BODY = msgspec.json.Decoder(Arguments), msgspec.json.Decoder(Body)
#: Takes the fields of `Arguments`, and returns the value whose JSON is that body. A struct encodes any values; only
#: its decoder needs the types.
as_body = cast("Callable[..., Arguments]", Arguments)


def read_runnable(body: bytes) -> Arguments:
    """Return the arguments of a job that can run, or raise `Unreadable`."""
    try:
        body.decode()  # the decoder does not check raw values for valid UTF-8
        call = _ARGUMENTS.decode(body)
    except _ERRORS as error:
        raise Unreadable(one_line(error)) from None
    if call.names and len(call.names) > len(call.args):
        raise Unreadable("it has more names than args")
    if call.fixes and len(call.fixes) != len(call.args) + len(call.kwargs):
        raise Unreadable("its fixes do not match its values")
    return call


def read_body(body: bytes) -> Body | None:
    """Return the parts of any job's body. None: it is unreadable."""
    try:
        return _BODY.decode(body)
    except _ERRORS:
        return None


def as_written(body: bytes, headers: Mapping[str, Any]) -> bytes:
    """Return a body whose keywords have their names again. An invalid header is ignored."""
    names = headers.get(KEYWORDS)
    if not (isinstance(names, list) and all(type(name) is str for name in names)):
        return body
    parts = read_body(body)
    if parts is None or not 0 < len(names) <= len(parts.args):
        return body
    count = len(parts.args) - len(names)
    kwargs = dict(zip(names, parts.args[count:], strict=True)) | parts.kwargs
    return replace(parts, args=parts.args[:count], kwargs=kwargs, names=parts.names and parts.names[:count]).encode()


def is_same_call(older: bytes, newer: bytes) -> bool:
    """Tell whether two bodies may be one call.

    Those that 0.7.0 or earlier stored lack `names` and `fixes`. Those of 0.4.0 or earlier have keywords by position.
    """
    old, new = read_body(older), read_body(newer)
    if old is None or new is None or old.names is not UNSET or len(old.args) < len(new.args):
        return older == newer
    keywords, moved = list(new.kwargs.items()), len(old.args) - len(new.args)
    return old.args == new.args + [value for _, value in keywords[:moved]] and old.kwargs == dict(keywords[moved:])
