"""The steps of CONTRIBUTING.md, in a copy of the repository and without an active environment."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.support.workers import ROOT

STEPS = (ROOT / "CONTRIBUTING.md").read_text().partition("## A first change")[2].partition("\n## ")[0]


@pytest.fixture(autouse=True)
def copy(tmp_path):
    for folder in ("src", "tests", "tools", "docs/reference"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
    for file in ("Makefile", "pyproject.toml"):
        shutil.copy(ROOT / file, tmp_path)
    (tmp_path / ".venv").symlink_to(sys.prefix)


def test_the_first_change_fails_before_its_fix_and_passes_after_it(tmp_path):
    test, above, case = re.search(
        r"(?s)In `(\S+)`, add a case below the one for `(\S+)`.*?text\s+(.*?\n)", STEPS
    ).groups()
    source, name, before = re.search(r"In `(\S+)`, add `(\w+)` after `(\w+)`", STEPS).groups()
    command = re.search(r"\$ (make .*)", STEPS)[1]

    insert(tmp_path / test, rf"{re.escape(above)}.*\n", f"        {case}")
    without_fix = run(command, tmp_path)
    insert(tmp_path / source, before, f" {name}")
    with_fix = run(command, tmp_path)

    assert "\n1 failed in " in without_fix
    assert "\n1 passed in " in with_fix


def test_make_reference_writes_each_generated_file(tmp_path):
    names = "docs/reference/api.md", "tests/interface.txt"
    for name in names:
        (tmp_path / name).write_text("")

    run("make reference", tmp_path)

    assert [name for name in names if (tmp_path / name).read_text() != (ROOT / name).read_text()] == []


def test_make_reference_keeps_the_line_of_a_renamed_member(tmp_path):
    name = "tests/interface.txt"
    insert(tmp_path / "src/dibs/app.py", "def get_task", "_by_name")

    output = run("make reference 2>&1", tmp_path)

    assert "would lose these lines:\n  name dibs.Dibs.get_task\n" in output
    assert (tmp_path / name).read_text() == (ROOT / name).read_text()


def insert(path, after, text):
    path.write_text(re.sub(after, lambda found: found[0] + text, path.read_text(), count=1))


def run(command, folder):
    """Run make without installing the copy into the shared environment."""
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(folder / "src")}
    line = ["sh", "-c", f"{command} --old-file .venv/.installed-dev"]
    return subprocess.run(line, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=False).stdout
