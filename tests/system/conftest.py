import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

if sys.platform != "linux":
    collect_ignore = [f"test_{name}.py" for name in ("children", "facts", "portability", "state", "streams")]


@pytest.fixture
def start():
    """Start a script, and wait for its first line. It then waits for input, and is killed after the test."""
    with ExitStack() as stack:

        def start(script, *arguments, **options):
            command = [sys.executable, "-c", f"import os, sys\n{script}\nprint(flush=True)\nsys.stdin.read()"]
            if sys.platform == "win32":  # the wait for a killed launcher would end before its interpreter has
                command[0] = sys._base_executable
                options["env"] = os.environ | {"__PYVENV_LAUNCHER__": sys.executable}
            process = stack.enter_context(
                subprocess.Popen(
                    [*command, *map(str, arguments)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options
                )
            )
            stack.callback(process.kill)
            process.first_line = process.stdout.readline().decode()
            assert process.first_line.endswith("\n")
            return process

        yield start
