"""How a job that waits for other jobs is stored. No I/O.

Its own time, expiry and keys are kept in a header, so that nothing acts on them before its release.
"""

from typing import Any

import msgspec
from msgspec.structs import replace

from dibs.model.flows import FLOW, inputs_of
from dibs.model.keys import KEYS
from dibs.model.message import Message

_HELD = "dibs-held"
#: At least those of some held jobs that have an expiry. Served by the index of the ids.
EXPIRING = """SELECT id FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?)) AND headers LIKE '%"expires"%'"""


class _Held(msgspec.Struct, omit_defaults=True):
    due: int | None = None
    expires: int | None = None
    keys: Any = None


def has_inputs(message: Message) -> bool:
    """Tell whether a new job is a member that must be held."""
    return FLOW in message.headers and bool(inputs_of(message))


def hold(message: Message) -> Message:
    """Return a message in the form in which it waits for its inputs."""
    headers = dict(message.headers)
    if held := msgspec.to_builtins(_Held(message.due, message.expires, headers.pop(KEYS, None))):
        headers[_HELD] = held
    return replace(message, headers=headers, due=None, expires=None)


def restore(message: Message) -> Message:
    """Undo `hold`. An invalid header counts as none."""
    headers = dict(message.headers)
    try:
        held = msgspec.convert(headers.pop(_HELD, {}), _Held)
    except msgspec.ValidationError:
        held = _Held()
    if held.keys is not None:
        headers[KEYS] = held.keys
    return replace(message, headers=headers, due=held.due, expires=held.expires)
