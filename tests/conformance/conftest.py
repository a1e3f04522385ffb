"""An app on each broker, for tests of the public API. Half of the tests of this folder use groups."""

from contextlib import closing

import pytest

from dibs import Dibs
from tests.support.grouping import grouping_fixture  # noqa: F401


@pytest.fixture
def app(world):
    with closing(Dibs(world.url, namespace=getattr(world, "namespace", ""))) as made:
        yield made
        if world.name == "rabbitmq":
            world.open().declare(made.declared())  # the world deletes only the queues that it knows
