"""A pytest plugin that puts each test into one suite, by its folder and its fixtures.

`make test` runs the suites "quick" and "servers", and `make test-system` the suite "system". `tests/nightly.txt`
lists the tests for which the gate has no time. With a path, "quick" alone selects all its tests that need no server.
"""

import functools
from pathlib import Path

import pytest

from tests.compat.releases import NEWEST

_TESTS = Path(__file__).parents[1]
#: The tests of these folders start commands, workers or web servers by the dozen. Their subfolders do not count.
_SYSTEM_FOLDERS = {
    *("budgets", "cli", "crash", "dashboard", "django", "docs", "embedded", "examples", "figures", "incident"),
    *("interop", "repository", "sweeps", "tools/doctor", "tools/top", "worker"),
}
#: `make test` uses its servers only in these folders, whose tests claim, settle, recover and limit jobs.
_SERVER_FOLDERS = {"brokers/postgres", "brokers/rabbitmq", "brokers/rabbitmq/gate", "conformance", "features"}
#: These fixtures need root, or a program that `make system` installs.
_SYSTEM_FIXTURES = {"certificate", "root_user", "start_pgbouncer"}
#: Each of these folders has a target that provides its setup.
_SEPARATE_FOLDERS = {"django/newest", "network", "package", "platforms", "types"}
#: Each of these marks is a suite with a target of its own. The first one wins.
_SUITE_MARKS = ("thorough", "cluster", "failover", "chaos", "sweep")
_SHORT_SUITES = {"quick", "servers"}
_COMPAT_SUITES = {"compat", "older"}
_ALL_SUITES = {*_SHORT_SUITES, "system", "rest", *_SUITE_MARKS}

NIGHTLY = {line for line in (_TESTS / "nightly.txt").read_text().splitlines() if line and not line.startswith("#")}


def pytest_addoption(parser):
    choices = sorted({*_ALL_SUITES, *_COMPAT_SUITES, "all"})
    parser.addoption("--suite", action="append", default=[], choices=choices, help="only this suite; repeatable")


def pytest_ignore_collect(collection_path, config):
    """Skip the files that cannot have a wanted test, because every process collects for itself."""
    wanted = _wanted_suites(config)
    if not wanted or _is_quick_by_path(config):
        return None
    if collection_path.is_dir():
        return _name_of(collection_path) in _SEPARATE_FOLDERS or None
    return wanted.isdisjoint(_suites_in(_name_of(collection_path.parent))) or None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config, items):
    suites, wanted, others = _wanted_suites(config), [], []
    for item in items:
        is_wanted = not _servers_of(item) if _is_quick_by_path(config) else not suites or suite_of(item) in suites
        (wanted if is_wanted else others).append(item)
    for item in wanted:
        for name in _servers_of(item):
            item.add_marker(name)
        if "draw" in item.fixturenames:
            item.add_marker("draws")
    config.hook.pytest_deselected(items=others)
    items[:] = wanted
    yield
    on_servers = {item.path for item in items if _servers_of(item)}
    on_rabbitmq = {item.path for item in items if "rabbitmq" in _servers_of(item)}
    for item in items:
        if item.path not in on_rabbitmq:
            item.add_marker("late")
    # The order stays random within each group. With the long files first, all processes finish together.
    items.sort(key=lambda item: (item.path not in on_rabbitmq, item.path not in on_servers))


def pytest_terminal_summary(terminalreporter, exitstatus, config):
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and "all" not in config.getoption("suite"):
        terminalreporter.write_line("This target has no such test. Try make test-all with the same ARGS.")


def suite_of(item):
    """Return the name of the test's suite, or None if its folder has a target of its own."""
    folder = _name_of(item.path.parent)
    if folder in _SEPARATE_FOLDERS:
        return None
    is_nightly = not NIGHTLY.isdisjoint(lines_for(item))
    if folder == "compat":
        return "compat" if _parameters(item).get("release") == NEWEST and not is_nightly else "older"
    marks = {mark.name for mark in item.iter_markers()}
    for name in _SUITE_MARKS:
        if name in marks:
            return name
    if is_nightly:
        return "rest"
    if folder in _SYSTEM_FOLDERS or _SYSTEM_FIXTURES.intersection(item.fixturenames):
        return "system"
    if folder.startswith("conformance") and _parameters(item).get("world") == "memory":
        return "system"  # it shares SQLite's statements
    if not _servers_of(item):
        return "quick"
    return "servers" if folder in _SERVER_FOLDERS else "system"


def lines_for(item):
    """Return each line of `nightly.txt` that would select the test."""
    file = _name_of(item.path)
    servers = _servers_of(item)
    endings = ["", *(f" on {name}" for name in servers), *([" on servers"] if servers else [])]
    names = file, f"{file}::{item.originalname}"
    return [*(name + ending for name in names for ending in endings), f"{file}::{item.name}"]


def _wanted_suites(config):
    named = set(config.getoption("suite"))
    return _ALL_SUITES if "all" in named else named


def _is_quick_by_path(config):
    return config.getoption("suite") == ["quick"] and config.args_source == pytest.Config.ArgsSource.ARGS


def _suites_in(folder):
    if folder == "compat":
        return _COMPAT_SUITES
    return _ALL_SUITES - _SHORT_SUITES if folder in _SYSTEM_FOLDERS else _ALL_SUITES


def _servers_of(item):
    named = [*_parameters(item).values(), *(mark.name for mark in item.iter_markers())]
    servers = []
    if "postgres" in named or "shared_postgres" in item.fixturenames:
        servers.append("postgres")
    if "rabbitmq" in named or any(name.endswith(("_node", "cluster")) for name in item.fixturenames):
        servers.append("rabbitmq")
    return servers


def _parameters(item):
    return item.callspec.params if hasattr(item, "callspec") else {}


@functools.cache
def _name_of(path):
    return str(path).removeprefix(f"{_TESTS}/")
