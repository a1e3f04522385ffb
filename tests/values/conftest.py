from contextlib import closing

import pytest

from dibs import Dibs
from tests.support.secret_keys import OLD


@pytest.fixture
def app(monkeypatch):
    monkeypatch.setenv("DIBS_SECRET_KEYS", OLD)
    with closing(Dibs("memory://")) as app:
        yield app
