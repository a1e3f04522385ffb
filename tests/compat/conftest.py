import pytest


@pytest.fixture(params=["0.1.0", "0.2.0"])
def release(request):
    """Each released version in turn."""
    return request.param
