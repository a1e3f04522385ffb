"""Compares a job's keys with a task by the names in their labels, which needs neither arguments nor user code."""

import re

import msgspec

from dibs.model.keys import MAX_LABEL, PRIVATE, Keys

#: Finds the names in a label, such as `shop=7, page=2`.
_NAMES = re.compile(r"(?:^|, )([^ =]+)=")


class KeyNames(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The parameters and headers of each key of a task; None without that option."""

    unique: tuple[str, ...] | None = None
    by: tuple[str, ...] | None = None
    fair: tuple[str, ...] | None = None

    def fit(self, keys: Keys) -> bool:
        """Tell whether these keys may come from the task. A key from `using(key=...)` fits any task."""
        return (
            (may_name(keys.unique_label, self.unique) or keys.has_own_key if keys.unique else self.unique is None)
            and (may_name(keys.by_label, self.by) if keys.by_label else self.by is None)
            and (may_name(keys.fair_label, self.fair) if keys.fair else self.fair is None)
        )


def may_name(label: str, names: tuple[str, ...] | None) -> bool:
    """Tell whether a label has these names, as far as it shows them."""
    if names is None:
        return False
    shown = tuple(_NAMES.findall(label))
    return shown == names or label == PRIVATE or (len(label) == MAX_LABEL and shown == names[: len(shown)])
