"""A pytest plugin that divides `--minutes` among the sweeps that use the fixture `draw`."""

import os
import time

import pytest

from tests.sweeps.drawing import Draw

_BEGAN = time.monotonic()


def pytest_addoption(parser):
    parser.addoption("--minutes", type=float, default=0, help="let the sweeps draw further cases for this long")


def pytest_collection_modifyitems(config, items):
    for item in items:
        if "draw" in item.fixturenames:
            item.add_marker(pytest.mark.timeout(1800 + 60 * config.option.minutes))


@pytest.fixture
def draw(request):
    """The run's seed, and this test's share of the remaining time."""
    options, items = request.config.option, request.session.items
    whole = Draw(options.randomly_seed, options.minutes and _BEGAN + 60 * options.minutes)
    later = sum("draw" in item.fixturenames for item in items[items.index(request.node) + 1 :])
    processes = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    return whole.share(processes / (processes + later))
