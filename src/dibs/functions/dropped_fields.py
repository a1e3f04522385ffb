"""Finds the fields of a stored value that its present type no longer has, because decoding skips them in silence."""

from __future__ import annotations

from typing import Any

from dibs.errors import BadArguments
from dibs.model.serialization import codec
from dibs.model.serialization.value_paths import Path, format_path

#: The most fields that a warning names.
_NAMED = 5


def find_dropped(name: str, stored: bytes, restored: Any, *, hides_keys: bool) -> list[str]:
    """Return the first paths in `stored` that saving the restored value would not write again."""
    try:
        kept = codec.encode(restored)
    except BadArguments:  # its next `save` says why
        return []
    if kept == stored:
        return []
    found: dict[Path, None] = {}
    pending: list[tuple[Path, Any, Any]] = [((), codec.decode(stored), codec.decode(kept))]
    for path, old, new in pending:
        if isinstance(old, dict) and isinstance(new, dict):
            steps = {key: (*path, ("key" if hides_keys else "field", key)) for key in old}
            # A number or a time is the key of a dict, and may be written in another form.
            found |= {steps[key]: None for key in old if key not in new and key[:1].isidentifier()}
            pending += [(steps[key], old[key], new[key]) for key in old if key in new]
        elif isinstance(old, list) and isinstance(new, list):
            pending += [((*path, ("index", index)), *pair) for index, pair in enumerate(zip(old, new, strict=False))]
    return [format_path(name, path, hides_keys=hides_keys) for path in list(found)[:_NAMED]]
