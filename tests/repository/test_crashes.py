"""The end of pytest's output says why a test process crashed."""

import subprocess
import sys
from pathlib import Path

CRASHING = """
import os, resource, signal

def test_before(): pass

def test_crash():
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    os.kill(os.getpid(), signal.SIGSEGV)
"""


def test_a_crashed_test_process_leaves_its_signal_and_stack_in_the_last_lines(tmp_path):
    (tmp_path / "test_it.py").write_text(CRASHING)
    options = ["-p", "xdist.plugin", "-p", "tests.support.crashes", "-n", "1", "--max-worker-restart", "0"]

    ran = subprocess.run(
        [sys.executable, "-m", "pytest", *options, "--durations", "30", "--durations-min", "0"],
        cwd=tmp_path,
        env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        check=False,
    )

    end = "\n".join(ran.stdout.splitlines()[-20:])
    assert "Test process gw0 was killed by signal 11" in end
    assert "It had finished test_it.py::test_before" in end
    assert 'test_it.py", line 8 in test_crash' in end
