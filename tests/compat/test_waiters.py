"""Programs of two versions that wait for results on one SQLite file do not take each other's wake-ups."""

import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from dibs.outcome import Done
from tests.compat.releases import PYTHONS
from tests.support.waiting import TIMEOUT, job, receive
from tests.support.worlds_sqlite import SqliteWorld

WAITER = """
import contextlib, sys
from dibs.brokers import connect
broker = connect(sys.argv[1])
broker.ledger.watch("unknown", is_ours=False)  # loads the module in the releases
with contextlib.suppress(ImportError):
    import dibs.brokers.sqlite.results
often = {"_POLL_OFTEN", "_LOOK_OFTEN"}  # the second is its name in the releases
(module,) = [each for name, each in sys.modules.items() if "dibs." in name and often & vars(each).keys()]
module._POLL_EVERY = module._POLL_OFTEN = 3600.0  # so only a wake-up ends the wait
module._LOOK_EVERY = module._LOOK_OFTEN = 3600.0
future = broker.ledger.watch(sys.argv[2], is_ours=True)
print("waiting", flush=True)
print(future.result().result.decode())
"""


@pytest.mark.parametrize("order", [1, -1], ids=["old first", "new first"])
def test_waiters_of_both_versions_get_their_own_slots_and_are_woken(tmp_path, release, order):
    with closing(SqliteWorld(tmp_path)) as world, ExitStack() as stack:
        broker = world.open()
        broker.send([message := job("a")])
        waiters = []
        for python in [PYTHONS[release], sys.executable][::order]:
            command = [python, "-c", WAITER, world.url, message.id]
            waiters.append(
                waiter := stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            )
            stack.callback(waiter.kill)
            assert waiter.stdout.readline() == "waiting\n"
        assert sorted(path.name for path in tmp_path.glob("*-run/waiting.*")) == ["waiting.0", "waiting.1"]
        consumer = broker.consume(["a"], limit=1)

        consumer.settle([(delivery, Done(b"42")) for delivery in receive(consumer, 1)])

        assert [waiter.communicate(timeout=TIMEOUT)[0] for waiter in waiters] == ["42\n", "42\n"]
