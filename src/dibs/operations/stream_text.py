"""Shows the items of a stream to an operator, who lacks their type. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from dibs.model.serialization.encrypted import with_labels

_decode_text = msgspec.json.Decoder(str).decode


def as_text(items: Iterable[bytes], before: str = "") -> str:
    """Join the items that are text, and give each other one a line of JSON. `before` is shown just before them."""
    parts = [before]
    for item in items:
        try:
            part = _decode_text(item)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            line_end = "" if parts[-1][-1:] in {"", "\n"} else "\n"
            part = f"{line_end}{with_labels(item.decode(errors='replace'))}\n"
        if part:
            parts.append(part)
    return "".join(parts[1:])
