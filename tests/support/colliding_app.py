"""The app of `colliding_fleet.py`. As a program, it is `dibs` with slow claims, which therefore collide.

It also runs on dibs 0.5.0.
"""

import os
import signal
import sys
import time
from pathlib import Path

from dibs import Dibs, Limit
from dibs.brokers.postgres.tables.gate_table import PostgresGateTable
from dibs.cli.main import main
from tests.support.evidence import record

SHARED, RATE, BURST = 3, 20, 3
#: The claims of two queues choose different jobs of a key, so only the key's lock keeps them apart.
QUEUES = ("default", "other")
_SHARED = Limit("shared", running=SHARED)
OPTIONS = {
    "single": {"limit": Limit("single", running=1).by("key"), "fair": "key"},
    "shared": {"limit": _SHARED},
    "several": {"limit": (Limit("several", running=1).by("key"), _SHARED)},
    "ordered": {"limit": Limit("ordered", ordered=True).by("key")},
    "rated": {"limit": Limit("rated", rate=RATE, burst=BURST)},
    "daily": {"limit": Limit("daily", rate=1, per=86_400, burst=BURST).by("key")},
    "urgent": {"unique": "number", "priority": 9},
}


def note(kind, key=""):
    record(f"{os.environ['DIBS_TEST_FOLDER']}/evidence.tsv", kind, key)


def work(task, key, number):
    note("start", f"{task} {key} {number}")
    time.sleep(0.05)
    note("end", f"{task} {key} {number}")


def make_app(url=None):
    made = Dibs(url)
    made.queue("other")
    for name, options in OPTIONS.items():
        made.task(name=name, **options)(work)
    return made


def slow_down_claims():
    lock_keys, hold = PostgresGateTable.lock_keys, PostgresGateTable.hold

    def lock_slowly(table, connection, offer, *arguments):
        time.sleep(0.01)
        locked = lock_keys(table, connection, offer, *arguments)
        if locked.busy:
            note("busy")
        if not locked.seqs.isdisjoint(list(offer.jobs)[offer.wanted :]):
            note("spare")
        return locked

    def hold_slowly(table, connection, *arguments):
        time.sleep(0.01)
        if Path(os.environ["DIBS_TEST_FOLDER"], f"kill-{os.getpid()}").exists():
            os.kill(os.getpid(), signal.SIGKILL)
        return hold(table, connection, *arguments)

    PostgresGateTable.lock_keys, PostgresGateTable.hold = lock_slowly, hold_slowly


app = make_app()

if __name__ == "__main__":
    slow_down_claims()
    sys.exit(main())
