"""Gives the random generators of a forked executor the states that its own import would have given them.

A generator that the import seeded from the system, the clock or the pid gets a new seed. Any other keeps its state.
A state does not show where it came from, so the seeding is observed during the import.
"""

from __future__ import annotations

import functools
import os
import random
import sys
import time
from collections.abc import Callable
from typing import Any
from weakref import WeakValueDictionary

from dibs.worker.executor.sharing import find_instances, name_objects

#: A seed that is this many seconds from now, or fewer, was read from the clock.
_RECENT = 3600
#: The units of clocks, per second.
_CLOCK_UNITS = 1, 10**3, 10**6, 10**9
#: A seed below this number is taken for a constant. A larger one may have been computed from something that varies.
_SMALL = 10**9
#: A pid below this number, as in a container, can equal a constant such as 42 by chance.
_SMALL_PID = 1000
#: The bytes that NumPy draws from the system for a generator without a seed.
_ENTROPY_BYTES = 16
#: How many numbers of a NumPy generator are searched for its position, and for how many seeds.
_SEARCHED_NUMBERS, _SEARCHED_SEEDS = 2**20, 16

_GLOBAL: random.Random = vars(random)["_inst"]


class Seeds:
    """Create it before the app is imported, and call `settle` afterwards."""

    def __init__(self) -> None:
        #: The generators of `random` that need a new seed, by id.
        self._varying = WeakValueDictionary({id(_GLOBAL): _GLOBAL})
        #: Those whose seed may be a constant or the pid.
        self._doubtful = WeakValueDictionary[int, random.Random]()
        #: The hashes of the states that were read from a varying one, as for a copy.
        self._varying_states: set[int] = set()
        #: The numbers that the system has supplied as seeds.
        self._entropy: list[int] = []
        self._global_seed: object = None
        self._renewals: list[Callable[[], object]] = []
        self._originals: list[tuple[object, str, object]] = []
        self._observe()

    def settle(self, objects: list[Any]) -> list[str]:
        """Stop observing, and decide about each generator. Return the names of those that may repeat by mistake."""
        for owner, name, original in self._originals:
            setattr(owner, name, original)
        self._renewals += [functools.partial(random.Random.seed, each) for each in self._varying.values()]
        doubtful = name_objects(list(self._doubtful.values())) + self._settle_numpy(objects)
        if id(_GLOBAL) not in self._varying:
            self._renewals.append(functools.partial(_GLOBAL.setstate, _GLOBAL.getstate()))  # each fork seeds it
            if not _is_constant(self._global_seed):
                doubtful.append("random")
        return sorted(doubtful)

    def renew(self) -> None:
        """Set the generators of an executor that has just been forked."""
        for renew in self._renewals:
            renew()

    def _observe(self) -> None:
        seed, getstate, setstate = random.Random.seed, random.Random.getstate, random.Random.setstate

        def observe_seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            seed(generator, a, version)
            self._note(generator, a, is_varying=self._varies(a))

        def observe_getstate(generator: random.Random) -> tuple[Any, ...]:
            state = getstate(generator)
            if id(generator) in self._varying:
                self._varying_states.add(hash(state[1]))
            return state

        def observe_setstate(generator: random.Random, state: tuple[Any, ...]) -> None:
            setstate(generator, state)
            self._note(generator, state, is_varying=hash(state[1]) in self._varying_states)

        def observe_entropy(size: int) -> bytes:
            data = os.urandom(size)
            if size == _ENTROPY_BYTES and not self._renewals:
                self._entropy.append(int.from_bytes(data))
            return data

        self._replace(random, "_urandom", observe_entropy)  # NumPy draws through `random.SystemRandom`
        for name, observer in (
            ("seed", observe_seed),
            ("getstate", observe_getstate),
            ("setstate", observe_setstate),
        ):
            self._replace(random.Random, name, observer)
            self._replace(random, name, getattr(_GLOBAL, name))

    def _replace(self, owner: object, name: str, value: object) -> None:
        self._originals.append((owner, name, getattr(owner, name)))
        setattr(owner, name, value)

    def _note(self, generator: random.Random, seed: object, *, is_varying: bool) -> None:
        if generator is _GLOBAL:
            self._global_seed = seed
        elif _may_be_pid(seed):
            self._doubtful[id(generator)] = generator
        if is_varying:
            self._varying[id(generator)] = generator
        else:
            self._varying.pop(id(generator), None)

    def _varies(self, seed: object) -> bool:
        """Return whether another import would have used another seed, as far as that is known."""
        if not isinstance(seed, int | float):
            return seed is None
        now = time.time()
        is_time = any((now - _RECENT) * unit <= seed <= (now + _RECENT) * unit for unit in _CLOCK_UNITS)
        return is_time or seed == os.getpid() >= _SMALL_PID or seed in self._entropy

    def _settle_numpy(self, objects: list[Any]) -> list[str]:
        numpy = sys.modules.get("numpy.random")
        if numpy is None:
            return []
        shared = numpy.mtrand._rand._bit_generator  # noqa: SLF001 -- `get_bit_generator` needs NumPy 1.24
        doubtful = []
        for bits in find_instances(objects, "numpy.random", "BitGenerator"):
            if bits is shared or not type(bits).__module__.startswith("numpy."):
                continue
            sequence = bits._seed_seq  # noqa: SLF001 -- `seed_seq` needs NumPy 1.25
            seed = _numpy_seed(bits)
            if self._varies(seed) and (sequence is None or _descends(bits, sequence)):
                self._renewals.append(bits.__init__)
            elif self._varies(seed) or _may_be_pid(seed):
                doubtful.append(bits)
        sequences = find_instances(objects, "numpy.random", "SeedSequence")
        self._renewals += [each.__init__ for each in sequences if self._varies(each.entropy)]
        owners = {
            id(each._bit_generator): each  # noqa: SLF001 -- a `RandomState` has no public name for it
            for kind in ("Generator", "RandomState")
            for each in find_instances(objects, "numpy.random", kind)
        }
        names = name_objects([owners.get(id(bits), bits) for bits in doubtful])
        return names + self._settle_numpy_functions(numpy, shared)

    def _settle_numpy_functions(self, numpy: Any, bits: Any) -> list[str]:
        """Decide about the generator behind the functions of `numpy.random`."""
        seed = _numpy_seed(bits)
        # A library may have seeded it for a moment, and then restored its state.
        if self._varies(seed) or any(_descends(bits, each) for each in self._entropy[:_SEARCHED_SEEDS]):
            self._renewals.append(numpy.seed)
            return []
        return [] if _is_constant(seed) else ["numpy.random"]


def _is_constant(seed: object) -> bool:
    return isinstance(seed, str) or (isinstance(seed, int) and abs(seed) < _SMALL and not _may_be_pid(seed))


def _may_be_pid(seed: object) -> bool:
    return isinstance(seed, int) and seed == os.getpid() < _SMALL_PID


def _numpy_seed(bits: Any) -> object:
    """Return a generator's seed, or else its state. A `RandomState` shows its seed only until it has drawn."""
    if (sequence := bits._seed_seq) is not None:  # noqa: SLF001
        return getattr(sequence, "entropy", ())
    state = bits.state["state"]
    key = state.get("key", ())
    return int(key[0]) if state.get("pos") == len(key) else state


def _descends(bits: Any, seed: object) -> bool:
    """Return whether a generator of NumPy has reached its state by drawing, after it got this seed."""
    copy = type(bits)(0)
    copy.state = bits.state
    upcoming: bytes = copy.random_raw(4).tobytes()
    return any(upcoming in type(bits)(seed).random_raw(count).tobytes() for count in (4, _SEARCHED_NUMBERS))
