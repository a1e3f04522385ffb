"""Runs one step for all features of a release: `python -m tests.compat.program STEP`. It prints JSON."""

import importlib
import json
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.compat import report, shop
from tests.compat.features import SINCE
from tests.compat.shop import app

FEATURES = [
    importlib.import_module(f"tests.compat.features.{name}")
    for name, release in SINCE.items()
    if shop.since(release) and (name != "sql_calls" or shop.BROKER == "postgres")
]

if not shop.IS_OLD:
    from dibs import Limit

    @app.task(name="barrier", priority=0, limit=Limit("barrier", running=1))
    def barrier() -> None:
        """The newest job with keys, of the lowest priority. A job that has wrongly lost its wait starts before it."""


def call_each(name):
    """Call the features side by side, because they mostly wait, and report the failures of all."""
    with ThreadPoolExecutor(len(FEATURES)) as pool:
        calls = [pool.submit(getattr(feature, name)) for feature in FEATURES if hasattr(feature, name)]
    if failures := [call.exception() for call in calls if call.exception()]:
        raise ExceptionGroup(name, failures)


def expect_runs(*names):
    """Wait until this version has run the jobs of these lists, and no others."""
    expected = sorted(job for feature in FEATURES for name in names for job in getattr(feature, name, ()))
    shop.wait_for(lambda: sorted(set(expected) - set(shop.noted("new"))), [])
    barrier.enqueue().result(shop.TIMEOUT)
    shop.expect(sorted(shop.noted("new")), expected)


def find_unfinished():
    """Return the ids of the unfinished and the dead jobs, apart from ticks."""
    jobs = app.jobs(limit=1000).jobs
    return {job.id for job in jobs if job.status not in {"done", "cancelled"} and "@" not in job.id}


def finish():
    expect_runs("RUN_AT_ONCE")
    app.control.resume("held")
    call_each("finish")
    expect_runs("RUN_AT_ONCE", "RUN_LATER")
    shop.wait_for(find_unfinished, set() if shop.IS_SQL else {"state-retry", "state-tomorrow"})


def main(step):
    if step == "report":
        print(json.dumps(report.read()))
    elif step == "finish":
        finish()
    else:
        call_each(step)
    app.close()


if __name__ == "__main__":
    main(sys.argv[1])
