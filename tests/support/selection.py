"""A pytest plugin that marks what each test needs, and selects tests by the marks that `pyproject.toml` lists."""

import pytest

#: Folders whose tests need a browser, a terminal, other programs or root, or start workers by the dozen.
_NOT_QUICK = {
    *("compat", "crash", "dashboard", "django", "doctor", "examples", "interop", "night", "platforms", "top"),
    *("types", "work"),
}
_SERVERS = {"postgres", "rabbitmq"}
#: Fixtures that start a program which only `make system` installs.
_PROGRAMS = {"browser", "go_programs", "tmux"}


def pytest_addoption(parser):
    parser.addoption("--quick", action="store_true", help="only the tests that need no root, server or browser")
    parser.addoption("--everyday", action="store_true", help="only the tests of `make test`")
    parser.addoption("--rest", action="store_true", help="only the other tests, without the repeats")


def pytest_ignore_collect(collection_path, config):
    return (config.getoption("quick") and collection_path.name in _NOT_QUICK) or None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config, items):
    for item in items:
        _mark_needs(item)
    for option, is_wanted in (("quick", _is_quick), ("everyday", _is_everyday), ("rest", _is_rest)):
        if config.getoption(option):
            config.hook.pytest_deselected(items=[item for item in items if not is_wanted(item)])
            items[:] = filter(is_wanted, items)
    yield
    on_rabbitmq = {item.path for item in items if "rabbitmq" in _marks(item)}
    for item in items:
        if item.path not in on_rabbitmq:
            item.add_marker("late")
    # The order stays random within each group. With the long files first, all processes finish together.
    items.sort(key=lambda item: (item.path not in on_rabbitmq, "long" not in _marks(item), not _waits(item)))


def _mark_needs(item):
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    if "rabbitmq" in parameters or any(name.endswith(("_node", "cluster")) for name in item.fixturenames):
        item.add_marker("rabbitmq")
    if "postgres" in parameters or "shared_postgres" in item.fixturenames:
        item.add_marker("postgres")
    if _PROGRAMS.intersection(item.fixturenames):
        item.add_marker("programs")
    if item.path.parent.name == "conformance":
        item.add_marker("conformance")


def _is_quick(item):
    return _marks(item).isdisjoint({*_SERVERS, "programs", "slow"})


def _is_everyday(item):
    marks = _marks(item)
    return marks.isdisjoint({"long", "programs"}) and marks & _SERVERS <= _named_servers(item, "everyday")


def _is_rest(item):
    return not _is_everyday(item) and _marks(item).isdisjoint(_named_servers(item, "repeats"))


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
