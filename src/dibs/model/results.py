"""What is stored in place of a result that is too large to keep."""

from __future__ import annotations

from dibs.outcome import RESULT_BYTES, Done
from dibs.text.escaping import visible

#: The number of characters shown of a result that is too large to keep.
_SHOWN = 200


def done_with(result: bytes, *, is_private: bool) -> Done:
    """Return the outcome of a job that ends with this JSON, without a run."""
    if len(result) <= RESULT_BYTES:
        return Done(result)
    return Done(None, describe_too_large(result, is_private=is_private)[1])


def describe_too_large(result: bytes, *, is_private: bool) -> tuple[str, str]:
    """Return why a result is not kept, and the note that is stored in its place."""
    reason = f"{len(result)} bytes of JSON; the limit is {RESULT_BYTES}."
    note = f"The result is not kept: {reason}"
    if not is_private:
        note += f" It begins: {visible(result[: _SHOWN * 4].decode('utf-8', 'replace')[:_SHOWN])}"
    return reason, note
