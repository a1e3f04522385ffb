"""An exception at any line of a public call harms no other call, and stores no part of a job."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.workers import ROOT
from tests.sweeps.calls import IS_THOROUGH


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_other_calls_go_on_after_an_interruption_at_any_line(world):
    command = [sys.executable, "-m", "tests.sweeps.interrupting", world.url, "1000000" if IS_THOROUGH else "8"]

    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert (ran.returncode, ran.stdout) == (0, ""), ran.stderr
