"""Which target runs which test."""

import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compat.releases import BROKERS, NEWEST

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

@pytest.mark.everyday
def test_first_page(browser): pass

@pytest.mark.slow
@pytest.mark.sweep
@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.thorough)])
def test_sweep(size): pass
"""
LIST_ALL = """
import json, pathlib, sys, pytest

class Listing:
    def pytest_collection_finish(self, session):
        from tests.support.selection import suite_of
        tests = [(item.nodeid, suite_of(item), [mark.name for mark in item.iter_markers()]) for item in session.items]
        pathlib.Path(sys.argv[1]).write_text(json.dumps(tests))

sys.exit(pytest.main(["--collect-only", "-qqq", "-p", "no:cacheprovider"], [Listing()]))
"""
#: The features that `tests/features` leaves to other tests with a real worker.
OTHER_FEATURES = [
    *("crash/test_checkpoints.py", "crash/test_deaths.py", "crash/test_expiry.py", "crash/test_gated_jobs.py"),
    *("crash/test_hooks.py", "crash/test_on_crash.py", "crash/test_preload.py", "crash/test_resizing.py"),
    *("crash/test_stacks.py", "crash/test_stopping.py", "crash/test_traces.py", "cli/test_metrics.py"),
    *("embedded/test_scripts.py", "examples/test_tutorial.py"),
]
ON_SERVERS = {"everyday[postgres]", "everyday[rabbitmq]", "split[postgres]"}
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
        ("--suite=everyday", ON_SQLITE | ON_SERVERS | {"slow", "first_page"}),
        ("--suite=rest", {"unmarked[postgres]", "unmarked[rabbitmq]", "long", "page"}),
        ("--suite=sweep", {"sweep[1]"}),
        ("--suite=thorough", {"sweep[2]", "split[rabbitmq]"}),
    ],
)
def test_marks_decide_where_a_test_runs(tmp_path, option, expected):
    assert set(re.findall(r"::test_(\S+)", collect(tmp_path, MARKED, option).stdout)) == expected


def test_files_without_rabbitmq_run_last(tmp_path):
    (tmp_path / "test_first.py").write_text("def test_alone(): pass")

    assert re.findall(r"::test_(\S+)", collect(tmp_path, MARKED, "--suite=everyday").stdout)[-1] == "alone"


def test_a_mark_that_names_an_unknown_server_is_refused(tmp_path):
    ran = collect(tmp_path, MARKED.replace('everyday("postgres")', 'everyday("postgresql")'), "--suite=everyday")

    assert ran.returncode == pytest.ExitCode.USAGE_ERROR
    assert "postgresql" in ran.stderr


def planned(*arguments):
    """Return the commands that make would run."""
    return subprocess.check_output(["make", "-n", *arguments], cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)


def steps_in(script):
    return set(re.findall(r" ((?:test|thorough|types)[\w.-]*)", script.partition("tools.steps")[2]))


def all_steps():
    scripts = (ROOT / ".ci/run").read_text(), planned("test-nightly"), planned("test-thorough")
    return [step for script in scripts for step in steps_in(script)]


def run_in_full(targets):
    """Return the suites and the folders that these targets give to pytest without a further filter."""
    suites, folders = set(), set()
    for line in re.findall(r"-m pytest ([^;\n]*)", planned(*targets).replace("\\\n", "")):
        words = shlex.split(line)
        if any(word.startswith(("-m", "-k", "--quick", "--ignore", "--deselect")) for word in words):
            continue
        paths = {f"{word}/" for word in words if word.startswith("tests")}
        if "--suite" not in words:
            folders |= paths
        elif not paths:
            suites.add(words[words.index("--suite") + 1])
    return suites, tuple(folders)


@pytest.fixture(scope="module")
def tests(tmp_path_factory):
    """The id, the suite and the marks of every test. A file that this Python cannot collect has no suite."""
    listing = tmp_path_factory.mktemp("listing") / "tests.json"
    subprocess.run([sys.executable, "-c", LIST_ALL, listing], cwd=ROOT, check=True)
    found = json.loads(listing.read_text())
    files = {str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")}
    return found + [(file, None, []) for file in files - {name.partition("::")[0] for name, _, _ in found}]


def test_each_target_with_tests_is_a_step_of_one_run():
    targets = set(re.findall(r"(?m)^((?:test|thorough|types)[\w.-]*):", (ROOT / "Makefile").read_text()))

    assert steps_in((ROOT / ".ci/run").read_text()) == {"types", "test", "test-compat"}
    assert sorted(all_steps()) == sorted(targets - {"test-all", "test-nightly", "test-thorough"})


@pytest.mark.slow
def test_each_test_belongs_to_a_target(tests):
    def left_out(targets):
        suites, folders = run_in_full(targets)
        return {name for name, suite, _ in tests if suite not in suites and not name.startswith(folders)}

    assert left_out(all_steps()) == set()
    for target in ("test-compat", "test-older", "test-rest", "test-cluster", "test-django", "thorough-rest"):
        assert left_out(set(all_steps()) - {target}), f"the proof does not notice that {target} is missing"


@pytest.mark.slow
def test_the_gate_has_the_newest_release_and_only_the_stored_data_of_older_ones(tests):
    gate = [name for name, suite, _ in tests if suite == "compat"]

    older = {name.partition("[")[2] for name in gate if NEWEST not in name}
    assert older == {f"{each}-{broker}]" for each in BROKERS.keys() - {NEWEST} for broker in BROKERS[each]}
    assert not [name for name, suite, marks in tests if suite == "older" and NEWEST in name and "long" not in marks]
    for target in ("test-compat", "test-older"):
        assert re.findall(r"dibs-([\w.]+)", planned(target).rpartition("for name in")[2]) == list(BROKERS)


@pytest.mark.slow
def test_make_test_has_each_feature_on_each_broker(tests):
    features = {name.partition("[")[0] for name, _, _ in tests if name.startswith("tests/features/")}

    for feature in [*features, *(f"tests/{path}" for path in OTHER_FEATURES)]:
        kept = [marks for name, suite, marks in tests if suite == "everyday" and name.startswith(feature)]
        servers = {tuple({"postgres", "rabbitmq"}.intersection(marks)) for marks in kept}
        assert servers >= {(), ("postgres",), ("rabbitmq",)}, feature


@pytest.mark.slow
def test_make_test_has_the_budgets_a_browser_the_tutorials_clients_and_the_readme(tests):
    for part in ("tests/budgets/", "seen_without_a_reload", "receives_what_dibs_sends", "shows[README.md]"):
        assert {suite for name, suite, _ in tests if part in name} == {"everyday"}, part


@pytest.mark.slow
def test_make_test_has_tests_of_each_guarantee(tests):
    kept = {re.split(r"::|\[", name)[1] for name, suite, _ in tests if suite == "everyday"}

    for section in (ROOT / "tests/GUARANTEES.md").read_text().split("\n## P")[1:]:
        assert kept.intersection(re.findall(r"`(\w+)`", section)), section


def test_only_the_long_runs_draw_their_seed_and_a_given_seed_wins():
    assert "--randomly-seed 1 " in planned("test")
    assert "--randomly-seed 7 " in planned("test-rest", "SEED=7")
    for target in ("test-nightly", "test-thorough"):
        assert "randrange" in planned(target)
        assert "--seed 7 " in planned(target, "SEED=7")


def test_make_bench_installs_the_environment_in_which_the_bench_is_tested():
    assert "tools/setup venv dev" in planned("--always-make", "bench")
