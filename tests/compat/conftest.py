from contextlib import closing

import pytest

from dibs.model.message import new_id
from tests.compat.releases import NEWEST
from tests.compat.versions import APP, Version
from tests.conftest import make_world


@pytest.fixture(params=["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", NEWEST])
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


@pytest.fixture
def versions(shared_world, tmp_path, release):
    """The programs of a release and of this version, by the names "old" and "new"."""
    variables = {"DIBS_URL": shared_world.url, "DIBS_APP": APP, "DIBS_TEST_NAMESPACE": f"t{new_id()[-12:]}"}
    return {name: Version(name, tmp_path, variables, release) for name in ("old", "new")}
