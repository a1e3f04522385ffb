"""Flows that are finished, pending, stalled, cancelled or killed, and a fan-out that keeps its key."""

from dibs import Ended, Limit
from tests.compat import shop
from tests.compat.shop import HOUR, app, expect, named, result, since, wait_for_status

COVERS = since("0.4.0")


@app.task
def number(value: int) -> int:
    shop.run()
    return value


@app.task(retries=0)
def fragile() -> int:
    shop.run_or_fail()
    return 5


@app.task
def long() -> int:
    shop.run_or_hang()
    return 6


@app.task
def total(parts: list[int]) -> int:
    shop.run()
    return sum(parts)


@app.task(limit=Limit("totals", running=1))
def limited_total(parts: list[int]) -> int:
    shop.run()
    return sum(parts)


@app.task
def clean_up(part: Ended[int]) -> str:
    shop.run()
    return part.status


@app.task(limit=Limit("shelves", running=1, **{"covers_children": True} if COVERS else {}))
def fan_out(name: str) -> int:
    shop.run()
    return named(total, f"{name}-total").prepare([part(f"{name}-1", 1), part(f"{name}-2", 2, queue="held")]).output


def part(job_id, value, **options):
    return named(number, job_id, **options).prepare(value).output


def store():
    named(total, "flow-finished").enqueue([part("flow-finished-1", 1), part("flow-finished-2", 2)])
    parts = [part("flow-pending-1", 1), part("flow-pending-2", 2, queue="held")]
    named(limited_total, "flow-pending").enqueue(parts)
    named(total, "flow-delayed", delay=HOUR).enqueue([part("flow-delayed-1", 4, queue="held")])
    named(clean_up, "flow-cleanup").enqueue(named(number, "flow-cleanup-1", queue="held").prepare(1).ended)
    named(total, "flow-stalled").enqueue([named(fragile, "flow-dead").prepare().output, part("flow-stalled-1", 1)])
    named(total, "flow-cancelled").enqueue([part("flow-cancelled-1", 1, queue="held")])
    named(fan_out, "flow-fan").enqueue("flow-fan")
    wait_for_status("done", "flow-finished", "flow-pending-1", "flow-stalled-1", "flow-fan-1")
    wait_for_status("pending", "flow-pending", "flow-fan", "flow-cancelled")
    wait_for_status("dead", "flow-dead", "flow-stalled")
    app.job("flow-cancelled").cancel()
    wait_for_status("cancelled", "flow-cancelled")
    if COVERS:
        named(fan_out, "flow-covered").enqueue("flow-covered")


def start_long_runs():
    named(total, "flow-killed").enqueue([long.using(id="flow-running").prepare().output])
    shop.wait_for_start("flow-running")


def store_without_worker():
    named(total, "flow-unseen").enqueue([part("flow-unseen-1", 8)])


RUN_AT_ONCE = ["flow-running", "flow-killed", "flow-unseen-1", "flow-unseen"]
RESULTS = {"finished": 3, "pending": 3, "cleanup": "done", "stalled": 6, "fan": 3, "killed": 6, "unseen": 8}


def finish():
    wait_for_status("dead", "flow-stalled")
    expect([flow.id for flow in app.control.flows(status="stalled")], ["flow-stalled"])
    shop.replay("flow-dead")
    wait_for_status("done", "flow-stalled")
    expect({name: result(f"flow-{name}") for name in RESULTS}, RESULTS)
    wait_for_status("delayed", "flow-delayed")
    expect([app.control.retry("flow-delayed"), result("flow-delayed")], [1, 4])
    wait_for_status("cancelled", "flow-cancelled", "flow-cancelled-1")
    if COVERS:
        expect(result("flow-covered"), 3)
    shop.wait_for(lambda: app.control.flows(status="unfinished"), [])


RUN_LATER = ["flow-pending-2", "flow-pending", "flow-delayed-1", "flow-delayed", "flow-cleanup-1", "flow-cleanup"]
RUN_LATER += ["flow-dead", "flow-stalled", "flow-fan-2", "flow-fan-total"]
RUN_LATER += ["flow-covered", "flow-covered-1", "flow-covered-2", "flow-covered-total"] if COVERS else []
