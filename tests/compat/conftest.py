from contextlib import closing

import pytest

from tests.conftest import make_world


@pytest.fixture
def shared_world(request):
    """The broker that the test names. On PostgreSQL, the first program creates its version's schema."""
    if request.param == "postgres":
        yield request.getfixturevalue("postgres_world")
        return
    with closing(make_world(request.param, request)) as made:
        yield made
