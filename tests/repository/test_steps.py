"""The summary of `.ci/run` and `make test-nightly`, with a real make and a real pytest."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
MAKEFILE = f"""
test:
\t{sys.executable} -m pytest -ra -p xdist.plugin $(MANY) $(ARGS)
lint:
\t@echo checking; echo "a.py:1:8: F401 unused import"; echo "Found 1 error."; false
install:
\t@echo installing; echo "micromamba is not on PATH"; false
good:
\t@echo "NOT TESTED: a release with seed $(SEED)"
"""
TESTS = """
import pytest

@pytest.mark.parametrize("text", ["good", "it's - not $HOME"])
def test_text(text):
    print("FAILED test_inner.py::test_printed - only output")
    if text != "good":
        raise ValueError("a first line that is longer than the rest of a terminal's line\\nand a second")
"""


@pytest.fixture
def shell(tmp_path):
    (tmp_path / "Makefile").write_text(MAKEFILE)
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return lambda command: subprocess.run(
        command, shell=True, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )


def steps(shell, arguments, variables=""):
    ran = shell(f"{variables} {sys.executable} -m tools.steps {arguments}")
    summary = ran.stdout[ran.stdout.index("==== Summary") :]
    return ran.returncode, [" ".join(re.sub(r"\d+ s\b", "", line).split()) for line in summary.splitlines() if line]


def test_the_summary_has_the_seed_and_what_was_not_tested(shell):
    expected = ["==== Summary SEED=7", "ok good NOT TESTED: a release with seed 7", "total"]

    assert steps(shell, "--seed 7 good") == (0, expected)


def test_steps_continue_after_a_failure_and_the_last_lines_name_each_one(shell):
    code, lines = steps(shell, "lint install good")

    assert code == 1
    assert lines[3].startswith("ok good")
    assert lines[-6:-3] == ["FAILED lint", "a.py:1:8: F401 unused import", "make lint"]
    assert lines[-3:] == ["FAILED install", "micromamba is not on PATH", "make install"]


def test_a_failed_test_is_named_with_its_error_and_a_command_that_repeats_it(shell, tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)

    _, (_, step, _, test, error, command) = steps(shell, "--seed 7 test")

    assert step == "FAILED test 1 failed, 1 passed"
    assert test == "FAILED test_it.py::test_text[it's - not $HOME]"
    assert error == "ValueError: a first line that is longer than the rest of a terminal's line"
    assert command.startswith("make test SEED=7 ")
    assert "1 failed, 1 deselected" in shell(command).stdout


@pytest.mark.parametrize(
    ("source", "name", "error"),
    [
        ("import absent", "test_it.py", "absent"),
        ("def test_a(absent): pass", "test_it.py::test_a", "fixture 'absent' not found"),
        ("import os\ndef test_a(): os._exit(3)", "test_it.py::test_a", "crashed"),
    ],
    ids=["import", "fixture", "crash"],
)
def test_a_test_that_cannot_run_is_named_once_with_the_cause(shell, tmp_path, source, name, error):
    (tmp_path / "test_it.py").write_text(source)

    _, (_, _, _, test, cause, _) = steps(shell, "test", "MANY=-n2")

    assert test == f"FAILED {name}"
    assert error in cause
