"""Derives PostgreSQL's statements from shared ones. It runs at import, so a statement that no longer fits fails then.

`str.replace` and `dict` would hide such a mistake: the server would get a statement that is wrong, or only slow.
"""

from collections.abc import Iterable


def swap(statement: str, part: str, own: str) -> str:
    """Return a statement with `own` in place of each `part`. Raise `LookupError` if it has no such part."""
    if part not in statement:
        raise LookupError(f"{part!r} is not in this statement: {statement}")
    return statement.replace(part, own)


def collect(replacements: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return each shared statement's replacement. Raise `ValueError` if a statement has two."""
    found: dict[str, str] = {}
    for shared, own in replacements:
        if shared in found:
            raise ValueError(f"This statement has two replacements: {shared}")
        found[shared] = own
    return found
