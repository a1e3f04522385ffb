"""The pytest plugin. It provides the fixture `dibs_sandbox`, and leaves tests that do not request it alone."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from dibs.testing import Sandbox


@pytest.fixture
def dibs_sandbox(_dibs_sandbox: Sandbox) -> Sandbox:
    """Give every dibs app an empty in-memory broker for this test. See `dibs.testing.Sandbox`."""
    return _dibs_sandbox


@pytest.fixture
def _dibs_sandbox() -> Iterator[Sandbox]:
    """Open the sandbox. This is separate, because a project's override of `dibs_sandbox` may need other fixtures."""
    from dibs.testing import Sandbox  # noqa: PLC0415 -- pytest loads this plugin in every run

    with Sandbox() as sandbox:
        yield sandbox


@pytest.hookimpl(tryfirst=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> None:
    """Open the sandbox before the test's other fixtures, which may enqueue jobs or start a web application."""
    name = "_dibs_sandbox"
    if request.scope == "function" and request.fixturename != name and name in request.fixturenames:
        request.getfixturevalue(name)
