"""Workers of a release and of this version share unique jobs and limits, whichever of them starts first."""

import json
from contextlib import ExitStack

import pytest

from dibs.model.message import new_id
from tests.compat.releases import BROKERS, NEWEST
from tests.compat.versions import Version

PROGRAM = """
import json, os, time
from pathlib import Path
from dibs import Backoff, Dibs, Limit, current_job

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])

def hold(key):
    lock = Path(os.environ["DIBS_TEST_FOLDER"], key)
    lock.mkdir()  # fails if another job has the key
    time.sleep(0.01)
    lock.rmdir()
    if current_job().attempt == 1:
        raise ValueError
    return os.environ["DIBS_TEST_VERSION"]

options = {"retry_on": ValueError, "backoff": Backoff(first=0.05)}
limited = app.task(name="limited", limit=Limit("api", running=1).by("key"), **options)(hold)
unique = app.task(name="unique", unique="key", **options)(hold)

def produce():
    jobs = [task.enqueue(f"{task.name}{number % 4}") for number in range(20) for task in (limited, unique)]
    print(json.dumps([job.result(120) for job in jobs]))
"""


@pytest.mark.parametrize(
    ("release", "shared_world"),
    [(release, broker) for release in ("0.2.0", "0.4.0", "0.5.0", NEWEST) for broker in BROKERS[release]],
    indirect=["shared_world"],
)
@pytest.mark.parametrize("order", [("old", "new"), ("new", "old")], ids="-".join)
def test_no_key_has_two_holders_and_every_call_gets_a_result(shared_world, tmp_path, release, order):
    (tmp_path / "gated.py").write_text(PROGRAM)
    variables = {
        "DIBS_URL": shared_world.url,
        "DIBS_TEST_NAMESPACE": f"t{new_id()[-12:]}",
        "PYTHONPATH": str(tmp_path),
    }
    versions = [Version(name, tmp_path, variables, release) for name in order]

    with ExitStack() as workers:
        for version in versions:
            workers.enter_context(version.worker("gated:app"))
        results = [json.loads(version.python("-c", "import gated; gated.produce()")) for version in versions]

    assert [len(each) for each in results] == [40, 40]
    assert {name for each in results for name in each} == {"old", "new"}
