"""A fork at any point, by Python or from C, leaves a parent and a child that both work."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.workers import ROOT
from tests.sweeps.calls import IS_THOROUGH


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("kind", ["python", "c"])
def test_parent_and_child_work_at_once_after_any_fork(world, kind):
    command = [sys.executable, "-m", "tests.sweeps.forking", world.url, kind, "20" if IS_THOROUGH else "1"]

    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert (ran.returncode, ran.stdout) == (0, ""), ran.stderr
