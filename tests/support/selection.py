"""A pytest plugin that marks what each test needs, and selects the tests of `make quick`."""

import pytest

#: Folders whose tests need a browser, a terminal, other programs or root, or start workers by the dozen.
_NOT_QUICK = {
    *("compat", "crash", "dashboard", "django", "doctor", "examples", "interop", "night", "platforms", "top"),
    *("types", "work"),
}
#: Files that take minutes.
_LONGEST = {"test_chaos.py", "test_model.py", "test_rabbit_cluster.py"}
_SLOW_MARKS = {"postgres", "rabbitmq", "slow"}


def pytest_addoption(parser):
    parser.addoption("--quick", action="store_true", help="only the tests that need no root, server or browser")


def pytest_ignore_collect(collection_path, config):
    return (config.getoption("quick") and collection_path.name in _NOT_QUICK) or None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config, items):
    for item in items:
        if _needs_rabbitmq(item):
            item.add_marker("rabbitmq")
        if _needs_postgres(item):
            item.add_marker("postgres")
        if item.path.parent.name == "conformance":
            item.add_marker("conformance")
    if config.getoption("quick"):
        items[:] = [item for item in items if not _SLOW_MARKS & {mark.name for mark in item.iter_markers()}]
    yield
    # The order stays random within each group. With the long files first, all processes finish together.
    items.sort(key=lambda item: (item.path.name not in _LONGEST, not _is_long(item)))


def _is_long(item):
    path = item.nodeid.partition("::")[0]
    return item.path.parent.name in {*_NOT_QUICK, "conformance"} or "rabbitmq" in path


def pytest_configure(config):
    config.addinivalue_line("markers", "postgres: needs a PostgreSQL server; set from the fixtures")


def _needs_postgres(item):
    return "shared_postgres" in item.fixturenames or "postgres" in _parameters(item)


def _parameters(item):
    return item.callspec.params.values() if hasattr(item, "callspec") else ()


def _needs_rabbitmq(item):
    parameters = _parameters(item)
    return any(name.endswith(("_node", "cluster")) for name in item.fixturenames) or "rabbitmq" in parameters
