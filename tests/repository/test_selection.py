"""Which target runs which test."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compat.releases import BROKERS, NEWEST
from tests.support.selection import NIGHTLY

ROOT = Path(__file__).parents[2]
LIST_ALL = """
import json, pathlib, sys, pytest

class Listing:
    def pytest_collection_finish(self, session):
        from tests.support.selection import lines_for, suite_of
        tests = [(item.nodeid, suite_of(item), [mark.name for mark in item.iter_markers()]) for item in session.items]
        lines = [line for item in session.items for line in lines_for(item)]
        pathlib.Path(sys.argv[1]).write_text(json.dumps([tests, lines]))

sys.exit(pytest.main(["--collect-only", "-qqq", "-p", "no:cacheprovider"], [Listing()]))
"""
#: The features that `tests/features` leaves to other tests with a real worker.
OTHER_FEATURES = [
    *("crash/test_checkpoints.py", "crash/test_deaths.py", "crash/test_expiry.py", "crash/test_gated_jobs.py"),
    *("crash/test_hooks.py", "crash/test_on_crash.py", "crash/test_preload.py", "crash/test_resizing.py"),
    *("crash/test_stacks.py", "crash/test_stopping.py", "crash/test_traces.py", "cli/test_metrics.py"),
    "embedded/test_scripts.py",
]
SHORT = {"quick", "servers"}
GATE = {*SHORT, "system"}
IN_MEMORY = {"each[memory]", "listed[memory]", "count[memory]"}
SAMPLE = {
    "conftest.py": """
import pytest
pytest_plugins = ["tests.support.selection"]

@pytest.fixture(params=["memory", "sqlite", "postgres", "rabbitmq"])
def world(): pass

@pytest.fixture
def root_user(): pass
""",
    "conformance/test_library.py": """
import pytest
def test_each(world): pass
def test_listed(world): pass
def test_mount(root_user): pass

@pytest.mark.sweep
@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.thorough)])
def test_sweep(size): pass
""",
    "compat/releases.py": "NEWEST = None",
    "conformance/operations/test_counts.py": "def test_count(world): pass",
    "app/test_alone.py": "def test_alone(): pass",
    "app/test_long.py": "def test_long(): pass",
    "worker/test_command.py": "def test_command(): pass",
    "worker/supervisor/test_part.py": "def test_part(): pass",
    "nightly.txt": "app/test_long.py\nconformance/test_library.py::test_listed on rabbitmq",
}


def collect(folder, *options):
    """Return the output of a collection in a small tree that has the real plugin."""
    real = {"support/selection.py": (ROOT / "tests/support/selection.py").read_text()}
    for name, text in (SAMPLE | real).items():
        (folder / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "tests" / name).write_text(text)
    shutil.copy(ROOT / "pyproject.toml", folder)
    command = [sys.executable, "-m", "pytest", "-p", "pytest_timeout", "--co", "-q", *options]
    environment = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=False).stdout


@pytest.mark.parametrize(
    ("suite", "expected"),
    [
        ("quick", {"each[sqlite]", "listed[sqlite]", "count[sqlite]", "alone", "part"}),
        ("servers", {"each[postgres]", "each[rabbitmq]", "listed[postgres]"}),
        ("system", {"mount", "command", "count[postgres]", "count[rabbitmq]", *IN_MEMORY}),
        ("rest", {"long", "listed[rabbitmq]"}),
        ("sweep", {"sweep[1]"}),
        ("thorough", {"sweep[2]"}),
    ],
)
def test_folders_and_fixtures_decide_where_a_test_runs(tmp_path, suite, expected):
    assert set(re.findall(r"::test_(\S+)", collect(tmp_path, f"--suite={suite}"))) == expected


def test_files_without_rabbitmq_run_last(tmp_path):
    names = re.findall(r"::test_(\S+)", collect(tmp_path, "--suite=quick", "--suite=servers"))

    assert sorted(names[-3:]) == ["alone", "count[sqlite]", "part"]


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("worker", {"command", "part"}),
        ("app/test_long.py", {"long"}),
        ("conformance/test_library.py::test_each", {"each[memory]", "each[sqlite]"}),
    ],
)
def test_make_quick_runs_all_tests_of_a_path_that_need_no_server(tmp_path, path, expected):
    assert set(re.findall(r"::test_(\S+)", collect(tmp_path, "--suite=quick", f"tests/{path}"))) == expected


def test_a_target_without_the_named_test_says_which_one_runs_it(tmp_path):
    assert "make test-all" in collect(tmp_path, "--suite=quick", "-k", "test_command")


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
        if any(word.startswith(("-m", "-k", "--ignore", "--deselect")) for word in words):
            continue
        paths = {f"{word}/" for word in words if word.startswith("tests")}
        if "--suite" not in words:
            folders |= paths
        elif not paths:
            suites.update(re.findall(r"--suite (\w+)", line))
    return suites, tuple(folders)


@pytest.fixture(scope="module")
def listing(tmp_path_factory):
    path = tmp_path_factory.mktemp("listing") / "tests.json"
    subprocess.run([sys.executable, "-c", LIST_ALL, path], cwd=ROOT, check=True)
    return json.loads(path.read_text())


@pytest.fixture(scope="module")
def tests(listing):
    """The id, the suite and the marks of every test. A file that this Python cannot collect has no suite."""
    found, _ = listing
    files = {str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")}
    return found + [(file, None, []) for file in files - {name.partition("::")[0] for name, _, _ in found}]


def test_each_target_with_tests_is_a_step_of_one_run():
    targets = set(re.findall(r"(?m)^((?:test|thorough|types)[\w.-]*):", planned("--print-data-base")))

    assert steps_in((ROOT / ".ci/run").read_text()) == {"types", "test", "test-system", "test-compat"}
    assert sorted(all_steps()) == sorted(targets - {"test-all", "test-nightly", "test-thorough"})


def test_each_test_belongs_to_a_target(tests):
    def left_out(targets):
        suites, folders = run_in_full(targets)
        return {name for name, suite, _ in tests if suite not in suites and not name.startswith(folders)}

    assert left_out(all_steps()) == set()
    for target in (
        "test-system",
        "test-compat",
        "test-older",
        "test-rest",
        "test-cluster",
        "test-django",
        "thorough-rest",
    ):
        assert left_out(set(all_steps()) - {target}), f"the proof does not notice that {target} is missing"


def test_the_gate_has_the_data_of_the_newest_release_and_the_nightly_run_that_of_the_others(tests):
    found = {name.partition("[")[2]: suite for name, suite, _ in tests if "what_a_release_stored" in name}

    suites = dict.fromkeys(BROKERS, "older") | {NEWEST: "compat"}
    assert found == {f"{each}-{broker}]": suites[each] for each in BROKERS for broker in BROKERS[each]}
    assert re.findall(r"releases dibs-([\w.]+)", planned("test-compat")) == [NEWEST]
    assert re.findall(r"dibs-([\w.]+)", planned("test-older").rpartition("for name in")[2]) == list(BROKERS)


def test_the_gate_has_each_feature_on_each_broker(tests):
    features = {name.partition("[")[0] for name, _, _ in tests if name.startswith("tests/features/test_features")}

    for feature in [*features, *(f"tests/{path}" for path in OTHER_FEATURES)]:
        kept = [marks for name, suite, marks in tests if suite in GATE and name.startswith(feature)]
        servers = {tuple({"postgres", "rabbitmq"}.intersection(marks)) for marks in kept}
        assert servers >= {(), ("postgres",), ("rabbitmq",)}, feature


def test_the_gate_has_the_budgets_a_browser_and_the_tutorials_clients(tests):
    for part in ("tests/budgets/", "seen_without_a_reload", "receives_what_dibs_sends"):
        assert {suite for name, suite, _ in tests if part in name} == {"system"}, part


def test_make_test_has_all_features_the_readme_and_a_kill_on_each_broker(tests):
    kills = [f"killed_worker_is_received_by_another_one[{name}]" for name in ("sqlite", "postgres", "rabbitmq")]

    for part in ("tests/features/", "examples_of_the_readme", *kills):
        assert {suite in SHORT for name, suite, _ in tests if part in name} == {True}, part


def test_make_check_compares_the_generated_files(tests):
    for part in ("generated_reference_is_current", "interface_is_the_listed_one"):
        assert {suite for name, suite, _ in tests if part in name} == {"quick"}, part


def test_each_line_of_the_nightly_list_names_a_test(listing):
    _, lines = listing

    assert NIGHTLY - set(lines) == set()


def test_make_test_installs_only_python_packages_and_servers():
    commands = planned("--always-make", "test")

    assert re.findall(r"tools/setup (\w+)", commands) == ["python", "venv", "servers"]
    assert "npm" not in commands


def test_only_make_system_may_use_sudo():
    assert "tools/setup system" in planned("system")
    assert "tools/setup system" not in planned("--always-make", *all_steps()) + (ROOT / ".ci/run").read_text()


def test_the_gate_has_tests_of_each_guarantee(tests):
    kept = {re.split(r"::|\[", name)[1] for name, suite, _ in tests if suite in GATE}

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
