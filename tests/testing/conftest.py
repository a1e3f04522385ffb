import weakref
from datetime import UTC, datetime

import pytest

from dibs import Dibs
from dibs.app import APPS
from dibs.testing import Sandbox


@pytest.fixture(autouse=True)
def no_other_apps(monkeypatch, tmp_path):
    """Hide the apps of the other test modules, whose schedules would tick here."""
    monkeypatch.setattr(APPS, "_apps", weakref.WeakValueDictionary())
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("dibs.app.find_home", lambda _: str(tmp_path))


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        opened.now = datetime(2024, 1, 1, tzinfo=UTC)
        yield opened


@pytest.fixture
def app():
    made = Dibs()
    yield made
    made.close()


@pytest.fixture
def double(app):
    @app.task(name="double")
    def double(number: int) -> int:
        return 2 * number

    return double
