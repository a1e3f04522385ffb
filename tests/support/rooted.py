"""What only root may do to the machine that tests run on: done by root, by sudo, or not at all."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest


def as_root(*command: str, otherwise: str) -> None:
    """Run a command as root; where nobody may, skip the test and say what it does `otherwise`."""
    sudo = shutil.which("sudo")
    if os.getuid() == 0:
        prefix = []
    elif sudo is not None:
        prefix = [sudo, "-n"]
    else:
        pytest.skip(f"only root may {command[0]}: {otherwise}")
    ran = subprocess.run([*prefix, *command], check=False, capture_output=True, text=True)
    if ran.returncode:
        pytest.skip(f"{command[0]} is not allowed here ({ran.stderr.strip()}): {otherwise}")
