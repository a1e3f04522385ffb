"""`dibs status` names what is stuck on standard error, with commands that work."""

from contextlib import closing

from dibs import Dibs
from dibs.model.message import now_ms
from tests.conformance.flowing import Mill
from tests.conformance.gated import Shop
from tests.support.limited_jobs import pause_key
from tests.support.waiting import job


def test_each_line_ends_with_a_command_that_helps(shell):
    with closing(Dibs(f"sqlite:///{shell.directory}/queue.db")) as app:
        mill = Mill(app)
        mill.broken = {1}
        mill.serve("dead", flow := mill.total.enqueue([mill.number.prepare(1).output]))
        with closing(Shop(app)) as shop:
            first = pause_key(shop)

            ran = shell.ok("status")

            checked = shell.ok("status", "--check")
    assert (ran.out.count("\n"), checked.out, checked.err) == (1, ran.out, "")
    oldest, keys, flows = ran.err.splitlines()
    assert oldest.startswith("dibs: oldest waiting job: ")
    assert oldest.endswith(f"in queue default. To see why: dibs job {first.id}")
    assert keys.startswith("dibs: paused keys: 1 of limit web (key=7), until ")
    assert flows.startswith("dibs: stalled flows: 1. ")
    assert flow.id in shell.paste(flows.rpartition(": ")[2])
    shell.paste(keys.rpartition(": ")[2])
    assert "paused keys" not in shell.ok("status").err


def test_only_a_long_wait_in_a_checked_queue_is_named(shell):
    shell.ok("send", "fresh", "x")
    shell.ok("pause", "old")
    with closing(shell.open()) as app:
        app.broker.send([job("old", enqueued=now_ms() - 2 * 3_600_000)])

    assert shell.ok("status", "fresh").err == ""
    (line,) = shell.ok("status").err.splitlines()
    assert line.startswith("dibs: oldest waiting job: 2h ")
    assert line.endswith("in the paused queue old. To resume it: dibs resume old")
