"""Tags, headers, the options of a single call, and the job of an `on_dead` hook that has not run yet."""

from dibs import current_job
from tests.compat import shop
from tests.compat.shop import app, expect, named, wait_for_status


@app.task(tags="order", retries=5)
def ship(order: int) -> None:
    shop.run()
    expect(dict(current_job().headers)["tenant"], ["acme"])
    raise ValueError("no courier")


@app.on_dead(queue="held")
def alert(dead) -> None:
    if dead.id.startswith("hook-"):
        shop.note("alert", f"{dead.id} {dead.attempts} {dead.tags['order']} {dead.headers['tenant']}")


def enqueue(job_id, order):
    named(ship, job_id, headers={"tenant": ["acme"]}, tags={"region": "eu"}, retries=0, timeout=600).enqueue(order)


def store():
    enqueue("hook-dead", 7)
    wait_for_status("dead", "hook-dead")


def store_without_worker():
    enqueue("hook-ready", 8)


RUN_AT_ONCE = ["hook-ready"]


def finish():
    shop.wait_for(lambda: sorted(shop.noted("alert")), ["hook-dead 1 7 ['acme']", "hook-ready 1 8 ['acme']"])
    wait_for_status("dead", "hook-ready")
    expect([job.id for job in app.jobs(tags={"region": "eu"}).jobs], ["hook-ready", "hook-dead"])
    if shop.since("0.3.0"):  # the failures of both versions are one group
        shop.wait_for(lambda: [group.dead for group in app.control.errors(task=ship.name).groups], [2])
    shop.drop(tags={"order": 7})
    shop.drop(tags={"order": 8})
