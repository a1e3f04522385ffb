"""A job in every state, with what its runs have left."""

import logging

from dibs import Backoff, Bury, Retry, current_job
from tests.compat import shop
from tests.compat.shop import HOUR, IS_OLD, IS_SQL, app, expect, named, result, wait_for_status

log = logging.getLogger(__name__)


@app.task
def work() -> int:
    shop.run()
    log.warning("a line of the job's log")
    current_job().progress(3, 4, "nearly")
    return 7


@app.task(retries=1, backoff=Backoff(first=0.01))
def fragile() -> None:
    shop.run_or_fail()


@app.task
def hopeless() -> None:
    shop.run()
    if IS_OLD:
        raise Bury("no such customer")


@app.task
def patient() -> int:
    shop.run()
    if IS_OLD:
        try:
            raise ConnectionError("closed")
        except ConnectionError as error:
            raise Retry(delay=HOUR) from error
    return current_job().attempt


@app.task
def long() -> None:
    shop.run_or_hang()


def store():
    named(work, "state-done").enqueue()
    named(work, "state-cancelled", queue="held").enqueue().cancel()
    named(fragile, "state-dead").enqueue()
    named(hopeless, "state-buried").enqueue()
    named(patient, "state-retry").enqueue()
    wait_for_status("done", "state-done")
    wait_for_status("dead", "state-dead", "state-buried")
    shop.wait_for_retry("state-retry")


def start_long_runs():
    long.using(id="state-running").enqueue()
    long.using(id="state-unwanted").enqueue()
    shop.wait_for_start("state-running", "state-unwanted")


def store_without_worker():
    expect(app.job("state-unwanted").cancel(), "requested")
    for number, priority in enumerate([4, 1, 9, 4]):
        named(work, f"state-ready-{number}", priority=priority, expires=HOUR).enqueue()
    named(work, "state-tomorrow", delay=24 * HOUR).enqueue()
    work.using(id="state-soon", queue="timed", delay=2).enqueue()
    work.using(id="state-expired", queue="timed", expires=0.001).enqueue()
    work.using(id="state-withdrawn", queue="timed", delay=1).enqueue().cancel()


RUN_AT_ONCE = [*(f"state-ready-{number}" for number in range(4)), "state-running", "state-soon"]


def finish():
    expect([result("state-done"), result("state-soon")], [7, 7])
    wait_for_status("cancelled", "state-cancelled", "state-unwanted", "state-withdrawn")
    wait_for_status("dead", "state-expired")
    expect(app.job("state-expired").info().reason, "expired")
    wait_for_status("delayed", "state-retry", "state-tomorrow")
    shop.replay("state-dead", "state-buried")
    expect([run.outcome for run in app.job("state-dead").info().runs], ["retry", "dead", "done"])
    shop.drop("state-expired")
    if IS_SQL:  # RabbitMQ has no exact order, and cannot end the delay of a job without keys
        expect([job[-1] for job in shop.noted("new", "state-ready")], ["2", "0", "3", "1"])
        expect(app.control.retry("state-retry", "state-tomorrow"), 2)
        expect([result("state-retry"), result("state-tomorrow")], [2, 7])


RUN_LATER = ["state-dead", "state-buried", *(["state-retry", "state-tomorrow"] if IS_SQL else [])]
