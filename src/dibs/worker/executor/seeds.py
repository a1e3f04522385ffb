"""Finds the random generators that the app's import has seeded or created.

A state does not show whether its seed was a constant. Only another import can give an executor the right numbers.
"""

from __future__ import annotations

import random
import sys
from typing import Any

from dibs.worker.executor.sharing import find_instances, name_objects


class Seeds:
    """Create it before the app is imported."""

    def __init__(self) -> None:
        random.gauss()  # it keeps a second number in the state, which `seed` discards and other draws leave alone
        self._mark = random.getstate()[2]

    def find_seeded(self) -> list[str]:
        """Name the modules whose functions the import has seeded."""
        found = [] if random.getstate()[2] == self._mark else ["random"]
        numpy = _numpy_generator()
        if numpy is not None and numpy._bit_generator._seed_seq is None:  # noqa: SLF001 -- public from NumPy 1.25
            found.append("numpy.random")
        return found


def find_generators(objects: list[Any]) -> list[str]:
    """Name the generators that no fork seeds again."""
    renewed = [vars(random)["_inst"], _numpy_generator()]
    renewed += [each.rng for each in find_instances(objects, "tempfile", "_RandomNameSequence")]
    kinds = ("random", "Random"), ("numpy.random", "Generator"), ("numpy.random", "RandomState")
    found = [each for kind in kinds for each in find_instances(objects, *kind)]
    return name_objects([each for each in found if each not in renewed and not isinstance(each, random.SystemRandom)])


def reseed() -> None:
    """Give the functions of `numpy.random` a new seed after a fork, as Python does for those of `random`."""
    if (numpy := sys.modules.get("numpy.random")) is not None:
        numpy.seed()


def _numpy_generator() -> Any:
    return getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None)
