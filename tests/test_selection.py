"""Which target runs which test."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
MARKED = """
import pytest

@pytest.fixture(params=["sqlite", "postgres", "rabbitmq"])
def world(): pass

@pytest.fixture
def browser(): pass

def test_unmarked(world): pass

@pytest.mark.everyday
def test_everyday(world): pass

@pytest.mark.everyday("postgres")
@pytest.mark.repeats("rabbitmq")
def test_split(world): pass

@pytest.mark.slow
def test_slow(): pass

@pytest.mark.long
def test_long(): pass

def test_page(browser): pass
"""
ON_SQLITE = {"unmarked[sqlite]", "everyday[sqlite]", "split[sqlite]"}


def collect(folder, source, option):
    (folder / "test_it.py").write_text(source)
    plugins = ["-p", "tests.support.selection", "-p", "pytest_timeout", "-p", "no:cacheprovider"]
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-c", ROOT / "pyproject.toml", *plugins, "--co", "-q", option, folder],
        env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    ("option", "expected"),
    [
        ("--quick", ON_SQLITE | {"long"}),
        ("--everyday", ON_SQLITE | {"everyday[postgres]", "everyday[rabbitmq]", "split[postgres]", "slow"}),
        ("--rest", {"unmarked[postgres]", "unmarked[rabbitmq]", "long", "page"}),
    ],
)
def test_marks_decide_where_a_test_runs(tmp_path, option, expected):
    assert set(re.findall(r"::test_(\S+)", collect(tmp_path, MARKED, option).stdout)) == expected


def test_files_without_rabbitmq_run_last(tmp_path):
    (tmp_path / "test_first.py").write_text("def test_alone(): pass")

    assert re.findall(r"::test_(\S+)", collect(tmp_path, MARKED, "--everyday").stdout)[-1] == "alone"


def test_a_mark_that_names_an_unknown_server_is_refused(tmp_path):
    ran = collect(tmp_path, MARKED.replace('everyday("postgres")', 'everyday("postgresql")'), "--everyday")

    assert ran.returncode == pytest.ExitCode.USAGE_ERROR
    assert "postgresql" in ran.stderr


def arguments_of(*targets):
    """Return the words in the recipes of these targets."""
    makefile = (ROOT / "Makefile").read_text()
    recipes = " ".join(re.search(rf"^{target}:.*\n((?:\t.*\n)+)", makefile, re.MULTILINE)[1] for target in targets)
    variables = dict(re.findall(r"^(\w+) := (.*)", makefile, re.MULTILINE))
    for _ in range(2):  # a variable may use another one
        recipes = re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], ""), recipes)
    return re.split(r"[\s,()]+", recipes)


def planned(*arguments):
    """Return the commands that make would run."""
    return subprocess.check_output(["make", "-n", *arguments], cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)


def steps_in(script):
    return set(re.findall(r" (test[\w.-]*)", script.partition("tools.steps")[2]))


def test_each_suite_is_a_step_of_the_gate_or_of_the_nightly_run():
    gate, nightly = steps_in((ROOT / ".ci/run").read_text()), steps_in(planned("test-nightly"))
    suites = set(re.findall(r"(?m)^(test[\w.-]*):", (ROOT / "Makefile").read_text()))

    assert gate == {"test", "test-compat"}
    assert nightly == suites - gate - {"test-all", "test-nightly", "test-thorough"}


def test_what_the_two_main_steps_leave_out_has_its_own_step():
    others = steps_in(planned("test-nightly")) - {"test-rest"}
    left_out = {word for word in arguments_of("test", "test-rest") if word.startswith("tests")}

    assert "tests/compat" in left_out
    assert left_out <= set(arguments_of("types", "test-compat", *others))


def test_only_the_nightly_run_draws_its_seed_and_a_given_seed_wins():
    assert "--randomly-seed 1 " in planned("test")
    assert "randrange" in planned("test-nightly")
    assert "--seed 7 " in planned("test-nightly", "SEED=7")
    assert "--randomly-seed 7 " in planned("test-rest", "SEED=7")
