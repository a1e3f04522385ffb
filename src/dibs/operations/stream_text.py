"""Shows the items of a stream to an operator, who lacks their type. No I/O."""

import re
from collections.abc import Iterable

import msgspec

from dibs.model.serialization.encrypted import with_labels
from dibs.model.stored_values import json_of
from dibs.text.escaping import visible

_decode_text = msgspec.json.Decoder(str).decode
#: The signs that control a terminal, or reverse the text behind them. Other invisible ones occur in ordinary prose,
#: such as the no-break space and the joiners of emoji and of Persian.
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")


def as_text(items: Iterable[bytes], before: str = "") -> str:
    """Join the items that are text, give each other one a line of JSON, and escape control characters.

    Args:
        before: the text that is shown just before them.
    """
    parts = [before]
    for item in map(json_of, items):
        try:
            part = _decode_text(item)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            line_end = "" if parts[-1][-1:] in {"", "\n"} else "\n"
            part = f"{line_end}{with_labels(item.decode(errors='replace'))}\n"
        if part:
            parts.append(part)
    return _CONTROLS.sub(lambda found: visible(found[0]), "".join(parts[1:]).replace("\r\n", "\n"))
