"""The names of the lines in `dibs_waiting`. A name is a key, or "" for the jobs that met no closed key, after marks.

A claim reads the first job of each line, except for the resting lines and those behind another job. The number of
those has no bound. No key begins with a mark, because keys are printable.
"""

from collections.abc import Iterable

#: The key waits for its rate, the end of a pause, or a pending job. The line is read when its timer has run out.
RESTING = "\x01"
#: The jobs are not the first of their ordered key. Each leaves the line when it becomes the first.
BEHIND = "\x02"
#: The jobs have turns, and are sorted by them. It can follow `RESTING`.
FAIR = "\x03"
#: It begins a name that stands for several keys. See `joint_lines.py`.
JOINT = "\x04"


def name(key: str, *, is_fair: bool) -> str:
    """Return the line of a key."""
    return FAIR + key if is_fair else key


def resting(keys: Iterable[str]) -> list[str]:
    """Return all resting lines that these keys can have."""
    return [RESTING + name(key, is_fair=is_fair) for key in keys for is_fair in (False, True)]


def key_of(line: str) -> str:
    """Return the key for which a line waits, or ""."""
    return line.lstrip(RESTING + BEHIND + FAIR)


def has_turns(line: str) -> bool:
    """Tell whether a line is sorted by turns."""
    return FAIR in line
