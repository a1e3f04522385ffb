"""A seed that equals the template's pid. `tests/crash/test_preload_sharing.py` has the other seeds."""

import random

import numpy.random
import pytest

from dibs.worker.executor.seeds import Seeds

pytestmark = pytest.mark.core


@pytest.mark.parametrize("make", [random.Random, numpy.random.default_rng, numpy.random.RandomState])
@pytest.mark.parametrize(("pid", "may_be_constant"), [(7, True), (42, True), (31_415, False)])
def test_a_seed_that_equals_a_small_pid_is_kept_and_named(monkeypatch, make, pid, may_be_constant):
    expected = make(pid).random()
    with monkeypatch.context() as patch:
        patch.setattr("os.getpid", lambda: pid)
        seeds = Seeds()
        generator = make(pid)
        named = seeds.settle([generator, getattr(generator, "_bit_generator", None)])

    seeds.renew()

    assert (generator.random() == expected) == may_be_constant
    assert sum(name.endswith(type(generator).__name__) for name in named) == may_be_constant
