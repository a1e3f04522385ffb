"""Finds the random generators that the app's import has seeded or created, and seeds them again after a fork.

A state does not show whether its seed was a constant. Only another import can give an executor the right numbers.
"""

import functools
import gc
import random
import sys
from collections import deque
from types import BuiltinMethodType, CellType, FunctionType, GeneratorType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from dibs.worker.executor.own_code import OwnCode
from dibs.worker.executor.preload.sharing import find_instances, name_objects

_CONTAINERS = (dict, list, tuple, set, frozenset, deque, SimpleNamespace, functools.partial)
_CALLABLES = (CellType, MethodType, BuiltinMethodType, GeneratorType, type(functools.cache(int)))


class Seeds:
    """Create it before the app is imported."""

    def __init__(self) -> None:
        random.gauss()  # it keeps a second number in the state, which `seed` discards and other draws leave alone
        self._mark = random.getstate()[2]
        self._python: list[random.Random] = []
        #: The parts of NumPy's generators that have their state.
        self._numpy: list[Any] = []
        self._random_states: list[Any] = []

    def inspect(self, objects: list[Any], own: OwnCode) -> tuple[list[str], list[str]]:
        """Name the generators that the app has seeded or holds itself, and all that a fork would seed again."""
        renewed = [vars(random)["_inst"], _numpy_generator()]
        renewed += [each.rng for each in find_instances(objects, "tempfile", "_RandomNameSequence")]
        self._python = [
            each
            for each in find_instances(objects, "random", "Random")
            if each not in renewed and not isinstance(each, random.SystemRandom)
        ]
        generators = self._python + [
            each for each in _find_of_numpy(objects, "Generator", "RandomState") if each not in renewed
        ]
        self._numpy = _find_of_numpy(objects, "BitGenerator", "SeedSequence")
        self._random_states = _find_of_numpy(objects, "RandomState")
        held = _find_held(generators + self._numpy, own) if generators or self._numpy else []
        seeded = self._find_seeded()
        return seeded + name_objects(held), seeded + name_objects(generators)

    def renew(self) -> None:
        """Give each generator a new seed after a fork, as Python does for the functions of `random`."""
        for generator in self._python:
            random.Random.seed(generator)
        for part in self._numpy:
            if type(part).__module__.startswith("numpy."):  # another class may need arguments
                part.__init__()
        for each in self._random_states:  # each keeps its next normal number
            each.set_state(each.get_state(legacy=False) | {"has_gauss": 0})
        if (numpy := sys.modules.get("numpy.random")) is not None:
            numpy.seed()

    def _find_seeded(self) -> list[str]:
        """Name the modules whose functions the import has seeded."""
        found = [] if random.getstate()[2] == self._mark else ["random"]
        numpy = _numpy_generator()
        if numpy is not None and numpy._bit_generator._seed_seq is None:  # noqa: SLF001 -- public from NumPy 1.25
            found.append("numpy.random")
        return found


def _find_of_numpy(objects: list[Any], *classes: str) -> list[Any]:
    return [each for name in classes for each in find_instances(objects, "numpy.random", name)]


def _numpy_generator() -> Any:
    return getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None)


def _find_held(generators: list[Any], own: OwnCode) -> list[Any]:
    """Return those that the app's variables lead to, through containers and its own objects but no library's."""
    modules = {name: each for name, each in sys.modules.copy().items() if type(each) is ModuleType}
    names = {
        name
        for name, module in modules.items()
        if name.partition(".")[0] != "dibs"
        and isinstance(file := vars(module).get("__file__"), str)
        and own.has_file(file)
    }
    wanted, held = {id(each) for each in generators}, []
    seen = {id(vars(module)) for module in modules.values()}
    pending: list[object] = [vars(modules[name]) for name in names]
    while pending:
        for each in filter(gc.is_tracked, gc.get_referents(pending.pop())):
            if id(each) in seen:
                continue
            seen.add(id(each))
            kind = type(each)
            defined = each if kind is FunctionType or issubclass(kind, type) else kind
            if id(each) in wanted:
                held.append(each)
            elif issubclass(kind, _CONTAINERS + _CALLABLES) or str(getattr(defined, "__module__", "")) in names:
                pending.append(each)
    return held
