"""Match a typed name with the names that exist: short task names, and suggestions for typos."""

from collections.abc import Collection, Sequence
lazy from difflib import get_close_matches

from dibs.text.commands import command

_MOST_SUGGESTIONS = 5
#: The most names that a message lists.
_NAMED = 10


def full_task_name(name: str, known: Collection[str]) -> str:
    """Return `shop.resize` for `resize`. A name that is known, ambiguous or unknown is returned unchanged."""
    if name in known:
        return name
    bare = name.strip()
    matches = [bare] if bare in known else [task for task in known if task.endswith(f".{bare}")]
    return matches[0] if len(matches) == 1 else name


def nearest(name: str, known: Collection[str]) -> list[str]:
    """Return the known names that are closest to `name`, in full or in their short forms; none if all are far."""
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


def advise_other_import(name: str, known: Collection[str]) -> str:
    """Return the fix for an unknown task that is known under another name of its module, or else ""."""
    for task in sorted(known):
        if _is_short_for(task, name):
            module = name.rpartition(".")[0]
            fix = f"start the worker so that it imports the module as {module}: {command('worker', module)}"
        elif _is_short_for(name, task):
            fix = f"import it from {task.rpartition('.')[0]} in the program that enqueues."
        else:
            continue
        return (
            f"Did you mean {task!r}? A task's name depends on how its module is imported. If this is the same "
            f"function, name it with @app.task(name={name!r}), or {fix}"
        )
    return ""


def _is_short_for(short: str, full: str) -> bool:
    module, _, function = short.rpartition(".")
    return bool(module) and short != full and full.endswith(f".{function if module == '__main__' else short}")


def list_names(names: Sequence[str]) -> str:
    """Return the first names, and the number of the others."""
    return ", ".join(names[:_NAMED]) + (f" and {len(names) - _NAMED:,} more" if len(names) > _NAMED else "")
