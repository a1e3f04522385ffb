"""What `tools/setup` installs."""

from __future__ import annotations

import importlib.metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

PINNED = Path(__file__).parents[2] / "tools" / "constraints.txt"


def test_the_oldest_python_that_dibs_takes_is_bound_to_no_release_that_refuses_it() -> None:
    pinned = {line.name: line.marker for line in map(Requirement, PINNED.read_text().splitlines())}
    needed = {found.name: found.metadata.get("Requires-Python", "") for found in importlib.metadata.distributions()}

    assert "pytest" in pinned.keys() & needed.keys()
    assert [
        name
        for name in pinned.keys() & needed.keys()
        if pinned[name] is None and not SpecifierSet(needed[name]).contains("3.11")
    ] == []
