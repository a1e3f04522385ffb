from contextlib import closing

import pytest

from tests.conftest import make_world


@pytest.fixture(params=["0.1.0", "0.2.0", "0.3.0"])
def release(request):
    """Each released version in turn."""
    return request.param


@pytest.fixture(params=["sqlite", "rabbitmq"])
def shared_world(request):
    """Each broker that all released versions have. On PostgreSQL, the first program creates its version's schema."""
    if request.param == "postgres":
        yield request.getfixturevalue("postgres_world")
        return
    with closing(make_world(request.param, request)) as made:
        yield made
