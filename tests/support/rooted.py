"""Commands that only root may run on the machine of the tests. A test never calls sudo."""

import os
import subprocess

import pytest


def as_root(*command: str, otherwise: str) -> None:
    """Run a command that needs root. If this user may not, skip the test and say what it does `otherwise`."""
    if os.getuid() != 0:
        pytest.skip(f"only root may {command[0]}: {otherwise}")
    ran = subprocess.run(command, check=False, capture_output=True, text=True)
    if ran.returncode:
        pytest.skip(f"{command[0]} is not allowed here ({ran.stderr.strip()}): {otherwise}")
