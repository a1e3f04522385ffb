"""The pytest plugin. It provides the fixture `dibs_sandbox`, and leaves tests that do not request it alone.

It has no `lazy` import, because each run of pytest reads all names of a plugin and the annotations of its fixtures.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from dibs.testing import Sandbox

_SECTION = "dibs failures"


@pytest.fixture
def dibs_sandbox(_dibs_sandbox: Sandbox) -> Sandbox:
    """Give every dibs app an empty in-memory broker for this test. See `dibs.testing.Sandbox`."""
    return _dibs_sandbox


@pytest.fixture
def _dibs_sandbox(request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    """Open the sandbox. This is separate, because a project's override of `dibs_sandbox` may need other fixtures."""
    from dibs.model.tracebacks import gist  # noqa: PLC0415
    from dibs.testing import Sandbox  # noqa: PLC0415

    with Sandbox() as sandbox:
        yield sandbox
        if sandbox.failures == "report" and (jobs := sandbox._failed_jobs()):  # noqa: SLF001 -- not public
            errors = dict.fromkeys(f"{job.task}: {gist(job.error or '')}" for job in jobs)
            request.node.add_report_section("teardown", _SECTION, "\n".join(errors))


@pytest.hookimpl(tryfirst=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> None:
    """Open the sandbox before the test's other fixtures, which may enqueue jobs or start a web application."""
    name = "_dibs_sandbox"
    if request.scope == "function" and request.fixturename != name and name in request.fixturenames:
        request.getfixturevalue(name)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List the jobs that failed in tests that passed. pytest shows no log for those."""
    passed = {report.nodeid for report in terminalreporter.getreports("passed")}
    lines = [
        f"{report.nodeid}: {line}"
        for report in terminalreporter.getreports("")
        if report.when == "teardown" and report.nodeid in passed
        for _, text in report.get_sections(f"Captured {_SECTION}")
        for line in text.splitlines()
    ]
    if lines:
        terminalreporter.section("dibs: jobs failed in passing tests", yellow=True)
        for line in lines:
            terminalreporter.write_line(line)
        terminalreporter.write_line('Set dibs_sandbox.failures to "raise" to fail such a test, or to "ignore".')
