"""The password of a URL in a job's error is masked before it is stored."""

import traceback
from contextlib import closing

import pytest

from dibs import Backoff, Bury, DeadJob, Dibs, JobFailed
from dibs.operations.actions import audit
from dibs.outcome import ERROR_BYTES, clip_error
from tests.support.telltale import PASSWORD
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker
from tests.support.worlds import MemoryWorld, open_app

URL, MASKED = f"mysql://shop:{PASSWORD}@db/shop", "mysql://shop:***@db/shop"
SHOP = """
import logging, os
from dibs import Dibs, Snooze
app = Dibs()

@app.task(name="report")
def report():
    logging.warning("no answer from %s", os.environ["REPORTS"])
    raise Snooze(3600, os.environ["REPORTS"])
"""


def fail():
    error = ExceptionGroup(URL, [KeyError(URL)])
    error.add_note(URL)
    raise error from OSError(f"postgresql://db?password={PASSWORD}")


def bury():
    raise Bury(URL)


def assert_masked(value):
    assert PASSWORD not in repr(value)
    assert MASKED in repr(value)


@pytest.mark.parametrize("function", [fail, bury])
def test_no_record_of_a_failure_has_the_password(world, function):
    deaths = []

    def note(dead: DeadJob):
        deaths.append(dead.error)

    with open_app(world) as app:
        app.on_dead(name="note")(note)
        job = app.task(name="report", retries=1, backoff=Backoff(first=0.001))(function).enqueue()

        until(lambda: (app.drain(), deaths)[1])

        with pytest.raises(JobFailed) as raised:
            job.result(TIMEOUT)
        until(lambda: job.info().status == "dead" and app.control.errors().groups)
        assert_masked(traceback.format_exception(raised.value))
        assert_masked(deaths)
        assert_masked([job.info().error, *(run.error for run in job.info().runs)])
        assert_masked([letter.error for letter in app.control.dead()])
        assert_masked(app.control.errors().groups)


def test_a_cut_leaves_no_part_of_a_password():
    for length in range(ERROR_BYTES // 2 - 70, ERROR_BYTES // 2):
        assert PASSWORD[:4] not in clip_error(f"{' ' * length}{URL}{' ' * ERROR_BYTES}")


def test_the_audit_has_no_password():
    with open_app(MemoryWorld()) as app:
        audit.record(app.broker, "drop", ["default"], details=URL)

        assert_masked(app.control.audit())


def test_the_stored_log_and_the_reason_of_a_snooze_have_no_password(tmp_path):
    url = f"sqlite:///{tmp_path}/dibs.db"
    (tmp_path / "shop.py").write_text(SHOP)
    env = {"DIBS_URL": url, "REPORTS": URL}

    with closing(Dibs(url)) as app:
        job = app.task(name="report")(bury).enqueue()
        with Worker("shop:app", "-p", "1", "--burst", directory=tmp_path / "logs", env=env, cwd=tmp_path) as worker:
            assert worker.wait() == 0, worker.log

        assert_masked(job.info().log)
        assert_masked(job.info().snooze_reason)
    assert not any(PASSWORD.encode() in file.read_bytes() for file in tmp_path.glob("dibs.db*") if file.is_file())
