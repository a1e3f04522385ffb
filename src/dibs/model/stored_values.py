"""A stored value: its plain JSON and, if that is not enough, its fixes. See `dibs.values`. No I/O.

A body and the header of checkpoints have a key for the fixes. A result or an item is one string of bytes, in which
the flag `FIXES_FOLLOW` separates them from the JSON. Brokers only copy that string, and show the JSON before it.
"""

import msgspec

#: No JSON has this byte, so nothing that an earlier release or another program has stored is taken for a fix.
FIXES_FOLLOW = b"\0"
#: The fixes of a value that needs none. They still say that dibs has checked it, so it must arrive whole.
CHECKED = b"{}"


class Fixes(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The JSON of the steps that turn decoded JSON into the value that was sent. See `dibs.values.restoring`."""

    #: They start from the JSON as the writer's annotation decodes it.
    typed: msgspec.Raw = msgspec.Raw()
    #: They start from JSON values, so they also serve a reader with another annotation.
    untyped: msgspec.Raw = msgspec.Raw()


read_fixes = msgspec.json.Decoder(Fixes).decode


def join(json: bytes, fixes: bytes) -> bytes:
    """Return a value as one string."""
    return FIXES_FOLLOW.join((json, fixes)) if fixes else json


def split(stored: bytes) -> tuple[bytes, bytes]:
    """Return the JSON and the fixes of a string. The fixes are empty if there are none."""
    json, _, fixes = stored.partition(FIXES_FOLLOW)
    return json, fixes


def json_of(stored: bytes) -> bytes:
    """Return the JSON that people and other programs see."""
    return stored.partition(FIXES_FOLLOW)[0]
