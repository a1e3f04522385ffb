"""Match a typed name with the names that exist: short task names, and suggestions for typos."""

from __future__ import annotations

from collections.abc import Collection

_MOST_SUGGESTIONS = 5


def full_task_name(name: str, known: Collection[str]) -> str:
    """Return `shop.resize` for `resize`. A name that is known, ambiguous or unknown is returned unchanged."""
    if name in known:
        return name
    bare = name.strip()
    matches = [bare] if bare in known else [task for task in known if task.endswith(f".{bare}")]
    return matches[0] if len(matches) == 1 else name


def nearest(name: str, known: Collection[str]) -> list[str]:
    """Return the known names that are closest to `name`, in full or in their short forms; none if all are far."""
    from difflib import get_close_matches  # noqa: PLC0415 -- needed after a typo only

    spellings: dict[str, list[str]] = {}
    for full in sorted(known):
        words = full.casefold().split(".")
        for start in range(len(words)):
            spellings.setdefault(".".join(words[start:]), []).append(full)
    closest = get_close_matches(name.casefold(), spellings, n=1)
    return spellings[closest[0]][:_MOST_SUGGESTIONS] if closest else []


def describe_unknown(kind: str, name: str, known: Collection[str]) -> str:
    """Return a message such as "No queue 'mial'. Did you mean 'mail'?"."""
    return f"No {kind} {name!r}.{did_you_mean(name, known)}"


def did_you_mean(name: str, known: Collection[str]) -> str:
    """Return a sentence with the nearest names, to append to a message; nothing if no name is near."""
    suggestions = " or ".join(map(repr, nearest(name, known)))
    return f" Did you mean {suggestions}?" if suggestions else ""
