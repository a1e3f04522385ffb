"""The plugin in a project's own pytest run."""

import sys

from tests.docs.reader import Reader

PROJECT = """
import sys
import unittest

import pytest

from dibs import Dibs

app = Dibs()


@app.task
def welcome(): ...


@pytest.fixture
def user():
    yield welcome.enqueue()
    welcome.enqueue()


def test_nothing_happens_unless_requested(request, tmp_path):
    assert "dibs.testing" not in sys.modules
    assert not [name for name in request.fixturenames if "dibs" in name]


@pytest.mark.parametrize("repeat", range(2))
def test_earlier_fixtures_are_inside(user, dibs_sandbox, repeat):
    assert [job.id for job in dibs_sandbox.enqueued()] == [user.id]


class TestOverride:
    @pytest.fixture
    def dibs_sandbox(self, user, dibs_sandbox):
        dibs_sandbox.eager = True
        return dibs_sandbox

    def test_eager(self, user, dibs_sandbox):
        assert welcome.enqueue().status() == user.status() == "done"


class AsyncCase(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        from dibs.testing import Sandbox

        self.sandbox = self.enterContext(Sandbox())

    async def test_advance(self):
        job = await welcome.using(delay=60).aenqueue()
        self.sandbox.advance(60)
        self.assertEqual(await job.astatus(), "done")


def test_the_broker_is_restored():
    assert app.url.startswith("sqlite:")
"""


FAILING = """
import pytest

from dibs import Dibs

app = Dibs()


@app.task
def welcome():
    raise KeyError("typo")


@pytest.mark.parametrize("failures", ["report", "raise", "ignore"])
def test_sign_up(dibs_sandbox, failures):
    dibs_sandbox.eager, dibs_sandbox.failures = True, failures
    welcome.enqueue()
"""


def test_a_job_that_fails_in_a_passing_test_is_listed_raised_or_ignored(tmp_path):
    (tmp_path / "test_project.py").write_text(FAILING)

    output = Reader(tmp_path).run(sys.executable, "-m", "pytest", "-q", "--basetemp=temp", code=1)

    assert "test_sign_up[report]: test_project.welcome: KeyError: 'typo'" in output
    assert "ERROR test_project.py::test_sign_up[raise] - AssertionError" in output
    assert "[ignore]" not in output
    assert "[raise]: " not in output


def test_a_project_that_uses_the_fixture_never_touches_its_real_queue(tmp_path):
    (tmp_path / "test_project.py").write_text(PROJECT)
    runner = "import dibs, pytest; raise SystemExit(pytest.main())"  # as under `manage.py test`

    output = Reader(tmp_path).run(sys.executable, "-c", runner, "-p", "no:randomly", "--basetemp=temp")

    assert "6 passed" in output
    assert not (tmp_path / "dibs.db").exists()
