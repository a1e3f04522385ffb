"""Checks the steps that a replay must forget. A mistyped name would replay the jobs with their useless results."""

from collections.abc import Iterable
from contextlib import closing

from dibs.brokers.contract import Broker
from dibs.errors import BadOption
from dibs.model.selection import Selection
from dibs.model.steps import list_steps

#: The most steps that an error names.
_NAMED = 20


def read_names(given: str | Iterable[str]) -> frozenset[str]:
    """Return the names in `forget_steps=`, or raise `BadOption`."""
    names = list(given) if isinstance(given, Iterable) and not isinstance(given, str) else [given]
    if not all(isinstance(name, str) and name for name in names):
        raise BadOption("forget_steps= takes the name of a step or a list of names, as in JobInfo.steps.")
    return frozenset(map(str.__str__, names))


def find_saved(broker: Broker, queue: str, selection: Selection, wanted: frozenset[str]) -> set[str] | None:
    """Return the steps that the selected letters have saved, until all `wanted` are found. None: it has no letter."""
    saved: set[str] | None = None
    with closing(broker.each_dead(queue, selection)) as letters:
        for letter in letters:
            saved = saved or set()
            saved.update(step.name for step in list_steps(broker.ledger.journal_of(letter.message)[0]))
            if wanted <= saved:
                break
    return saved


def check_saved(wanted: frozenset[str], by_queue: Iterable[set[str] | None]) -> None:
    """Raise `BadOption` if there are letters, and none has saved one of these steps."""
    found = [saved for saved in by_queue if saved is not None]
    known = sorted(set[str]().union(*found))
    if found and (unknown := sorted(wanted.difference(known))):
        raise BadOption(
            f"No selected dead letter has saved a step named {unknown[0]!r}, so none was replayed. Their steps: "
            f"{', '.join(known[:_NAMED]) or 'none'}{', …' if len(known) > _NAMED else ''}."
        )
