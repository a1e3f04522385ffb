"""A pytest plugin that marks what each test needs, and puts it into one suite by the marks of `pyproject.toml`."""

import re
from pathlib import Path

import pytest

from tests.compat.releases import NEWEST

_TESTS = Path(__file__).parents[1]
_GUARANTEES = set(re.findall(r"`(test_\w+)`", (_TESTS / "GUARANTEES.md").read_text()))
#: Folders whose tests need a browser, a terminal, other programs or root, or start workers by the dozen.
_NOT_QUICK = {
    *("budgets", "compat", "crash", "dashboard", "django", "doctor", "examples", "features", "incident", "interop"),
    *("platforms", "top", "types"),
}
#: Each of these folders has a target that provides its set-up.
_SEPARATE = {_TESTS / name for name in ("django/newest", "package", "platforms", "types")}
#: The tests beside released versions: those of the gate, and the nightly ones.
_COMPAT, _COMPAT_SUITES = _TESTS / "compat", ("compat", "older")
#: Each of these marks is a suite. The first one wins.
_SUITE_MARKS = ("thorough", "cluster", "failover", "chaos", "sweep")
_SERVERS = {"postgres", "rabbitmq"}
#: Fixtures that start a program which `make system` installs.
_PROGRAMS = {"browser", "go_programs", "tmux"}


def pytest_addoption(parser):
    parser.addoption("--quick", action="store_true", help="only the tests that need no root, server or browser")
    suites = ["everyday", "rest", *_SUITE_MARKS, *_COMPAT_SUITES, "all"]
    parser.addoption("--suite", choices=suites, help="only the tests of a suite")


def pytest_ignore_collect(collection_path, config):
    suite = config.getoption("suite")
    if suite in _COMPAT_SUITES:
        return (collection_path.parent == _TESTS and collection_path != _COMPAT) or None
    if suite and collection_path in {*_SEPARATE, _COMPAT}:
        return True
    return (config.getoption("quick") and collection_path.name in _NOT_QUICK) or None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config, items):
    wanted, others = [], []
    for item in items:
        _mark_needs(item)
        (wanted if _is_wanted(item, config.option) else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = wanted
    yield
    on_rabbitmq = {item.path for item in items if "rabbitmq" in _marks(item)}
    for item in items:
        if item.path not in on_rabbitmq:
            item.add_marker("late")
    # The order stays random within each group. With the long files first, all processes finish together.
    items.sort(key=lambda item: (item.path not in on_rabbitmq, "long" not in _marks(item), not _waits(item)))


def suite_of(item):
    """Return the name of the test's suite, or None if its folder has a target of its own."""
    if not _SEPARATE.isdisjoint(item.path.parents):
        return None
    marks = _marks(item)
    if item.path.parent == _COMPAT:
        release = item.callspec.params.get("release") if hasattr(item, "callspec") else None
        is_in_gate = release == NEWEST or item.path.name == "test_stored_data.py"
        return "compat" if is_in_gate and "long" not in marks else "older"
    for name in _SUITE_MARKS:
        if name in marks:
            return name
    if _is_everyday(item, marks):
        return "everyday"
    return "rest" if marks.isdisjoint(_named_servers(item, "repeats")) else "thorough"


def _mark_needs(item):
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    if "rabbitmq" in parameters or any(name.endswith(("_node", "cluster")) for name in item.fixturenames):
        item.add_marker("rabbitmq")
    if "postgres" in parameters or "shared_postgres" in item.fixturenames:
        item.add_marker("postgres")
    if _PROGRAMS.intersection(item.fixturenames):
        item.add_marker("programs")
    if "draw" in item.fixturenames:
        item.add_marker("draws")
    if item.path.parent.name == "conformance":
        item.add_marker("conformance")
    if item.originalname in _GUARANTEES or item.path.parent.name == "budgets":
        item.add_marker("everyday")


def _is_wanted(item, options):
    if options.quick and not _marks(item).isdisjoint({*_SERVERS, "programs", "slow"}):
        return False
    return options.suite in {None, "all", suite_of(item)}


def _is_everyday(item, marks):
    if "long" in marks or ("programs" in marks and "everyday" not in marks):
        return False
    return marks & _SERVERS <= _named_servers(item, "everyday")


def _named_servers(item, name):
    """Return the servers in the test's marks of that name. A mark without arguments names all."""
    named = {server for mark in item.iter_markers(name) for server in mark.args or _SERVERS}
    if not named <= _SERVERS:
        raise pytest.UsageError(f"{item.nodeid}: the mark {name} takes postgres and rabbitmq, not {named - _SERVERS}")
    return named


def _marks(item):
    return {mark.name for mark in item.iter_markers()}


def _waits(item):
    path = item.nodeid.partition("::")[0]
    return item.path.parent.name in {*_NOT_QUICK, "conformance"} or "rabbitmq" in path
