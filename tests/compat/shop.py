"""The app of the program that a release and this version both run, and what its features share."""

import os
import subprocess
import sys
import threading
import time
from functools import partial
from pathlib import Path

from dibs import Dibs, UnknownJob, current_job
from tests.compat.releases import releases_from
from tests.support.evidence import events, record

#: "old" before the upgrade, and "new" after it. The new code has its bugs fixed, and some options changed.
VERSION = os.environ["DIBS_TEST_VERSION"]
IS_OLD = VERSION == "old"
BROKER = os.environ["DIBS_TEST_BROKER"]
IS_SQL = BROKER != "rabbitmq"
TIMEOUT, HOUR = 60, 3600
_EVIDENCE = Path(os.environ["DIBS_TEST_FOLDER"], "evidence.tsv")
#: RabbitMQ lets one call at a time read a queue's dead letters.
_DEAD_LETTERS = threading.Lock()

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])
app.queue("held")  # the release pauses it
app.queue("timed")  # time alone changes its counts


def since(release):
    """Tell whether the release that stores the data is this one, or a later one."""
    return os.environ["DIBS_TEST_RELEASE"] in releases_from(release)


def note(kind, key):
    record(str(_EVIDENCE), kind, key)


def noted(kind, prefix=""):
    return [event.key for event in events(_EVIDENCE, kind) if event.key.startswith(prefix)]


def run():
    """Record the current job's run. Every task calls this, or one of the next two."""
    note(VERSION, current_job().id)


def run_or_fail():
    run()
    if IS_OLD:
        raise ValueError("not fixed")


def run_or_hang():
    run()
    if IS_OLD:
        time.sleep(HOUR)


def named(task, job_id, **options):
    """Return the task with this id. Both versions must report the job alike, so time alone must not change it."""
    note("named", job_id)
    return task.using(id=job_id, **options)


def dibs(*arguments):
    return subprocess.run([sys.executable, "-m", "dibs", *arguments], stdout=subprocess.PIPE, check=True).stdout


def expect(found, expected):
    assert found == expected, f"{found!r} instead of {expected!r}"


def wait_for(read, expected):
    deadline = time.monotonic() + TIMEOUT
    while (found := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.1)
    expect(found, expected)


def wait_for_status(status, *job_ids):
    wait_for(lambda: {each: _status(each) for each in job_ids}, dict.fromkeys(job_ids, status))


def wait_for_start(*job_ids):
    wait_for(lambda: set(job_ids) - set(noted(VERSION)), set())


def wait_for_retry(job_id):
    wait_for(lambda: _status(job_id) == "delayed" and app.job(job_id).info().attempt, 2)


def result(job_id):
    return app.job(job_id).result(TIMEOUT)


def replay(*job_ids):
    """Replay dead letters, and wait until they are done."""
    for job_id in job_ids:
        with _DEAD_LETTERS:
            wait_for(partial(app.control.replay, job_id), 1)
    wait_for_status("done", *job_ids)


def drop(*job_ids, **filters):
    """Drop one dead letter."""
    with _DEAD_LETTERS:
        wait_for(partial(app.control.drop, *job_ids, **filters), 1)


def _status(job_id):
    try:
        return app.job(job_id).info().status
    except UnknownJob:  # RabbitMQ's ledger lags
        return None
