"""The answers of the real SDKs pass through a step unchanged, after one request. `sdk_cases.py` has the calls."""

import os
import subprocess
import sys

import pytest

from tests.support.workers import ROOT

LIBRARIES = "sdks-2027.1"


@pytest.mark.parametrize("sdk", ["openai", "anthropic", "langchain"])
def test_the_answers_of_an_sdk_pass_through_a_step_unchanged(sdk):
    subprocess.run([ROOT / "tools" / "releases", LIBRARIES], check=True)
    # Without the other variables, no key, proxy or tracing of this machine is used.
    environment = {"PATH": os.defpath, "PYTHONPATH": f"{ROOT / '.releases' / LIBRARIES}{os.pathsep}{ROOT}"}

    ended = subprocess.run(
        [sys.executable, "-m", "tests.values.sdk_cases", sdk],
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )

    assert ended.returncode == 0, ended.stdout + ended.stderr
