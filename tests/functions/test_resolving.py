"""Annotations whose evaluation could go wrong, in a program that uses `Secret` elsewhere."""

import sys
import types
from unittest.mock import Mock

import numpy as np
import pytest

from dibs import Dibs, Secret

MODULE = """
from dataclasses import dataclass
from typing import Optional

@dataclass
class Report:
    item: Optional["Item"]

@dataclass
class Item:
    name: str

def report() -> Report: ...
def origin(item: Optional["Item"]) -> str:
    return type(item).__module__
"""


class Stub:
    """Stands for an optional package."""

    def __getattr__(self, name):
        return Stub()


def test_a_quoted_name_means_the_class_of_its_own_module(monkeypatch):
    app, modules = Dibs("memory://"), [types.ModuleType(name) for name in ("reports", "orders")]
    for module in modules:
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(MODULE, vars(module))
    app.task(modules[0].report).signature.resolve()

    jobs = [app.task(module.origin).enqueue(module.Item("a")) for module in reversed(modules)]
    app.drain()

    assert [job.result(0) for job in jobs] == ["orders", "reports"]


@pytest.mark.parametrize("make", [Stub, lambda: np.zeros(3), lambda: Mock(spec=type)], ids=["stub", "array", "mock"])
def test_the_search_for_secrets_ends_on_any_annotation(make):
    def count():
        return 1

    app, count.__annotations__ = Dibs("memory://"), {"return": make()}
    job = app.task(name="count", annotations="warn")(count).enqueue()
    app.drain()

    assert job.result(0) == 1


def test_a_star_import_leaves_another_secret_in_place():
    names = {"Secret": str}

    exec("from dibs import *", names)

    assert names["Secret"] is not Secret
