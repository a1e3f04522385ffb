"""A supervisor that the test runs turn by turn."""

from contextlib import closing

import pytest

from tests.support.worlds_sqlite import SqliteWorld
from tests.worker.supervisor.stepping import SteppedWorker


@pytest.fixture
def slot_count():
    return 1


@pytest.fixture
def options():
    return {}


@pytest.fixture
def worker(tmp_path, monkeypatch, slot_count, options):
    with (
        closing(SqliteWorld(tmp_path)) as world,
        SteppedWorker(world, monkeypatch, slots=slot_count, **options).running() as made,
    ):
        yield made
