"""The checkpoints of a killed, a dead and a snoozed job, and a killed job that must not run twice."""

from dibs import Checkpoint, Limit, Snooze, current_job
from tests.compat import shop
from tests.compat.shop import HOUR, IS_OLD, IS_SQL, app, expect, named, result, wait_for_status


@app.task
def resumable(*, last: Checkpoint[int] = Checkpoint(0)) -> int:
    began = last.value
    last.save(began + 7)
    shop.run_or_hang()
    return began


@app.task(retries=0)
def fragile(*, last: Checkpoint[int] = Checkpoint(0)) -> int:
    began = last.value
    last.save(began + 8)
    shop.run_or_fail()
    return began


@app.task(limit=Limit("renders", running=1))
def poll(*, render: Checkpoint[str] = Checkpoint("")) -> tuple[str, int]:
    shop.run()
    if IS_OLD:
        render.save("render-1")
        raise Snooze(HOUR, "still rendering")
    return render.value, current_job().snoozes


@app.task(on_crash="bury")
def once() -> None:
    shop.run_or_hang()


def store():
    named(fragile, "checkpoint-dead").enqueue()
    named(poll, "checkpoint-snoozed").enqueue()
    wait_for_status("dead", "checkpoint-dead")
    wait_for_status("delayed", "checkpoint-snoozed")


def start_long_runs():
    job = resumable.using(id="checkpoint-running").enqueue()
    once.using(id="checkpoint-once").enqueue()
    shop.wait_for_start("checkpoint-running", "checkpoint-once")
    if IS_SQL:  # on RabbitMQ, the test asks the server
        shop.wait_for(lambda: job.info().checkpoints, {"last": 7})


RUN_AT_ONCE = ["checkpoint-running"]


def finish():
    wait_for_status("dead", "checkpoint-once")
    expect(app.job("checkpoint-once").info().reason, "crashed")
    shop.replay("checkpoint-dead", "checkpoint-once")
    expect(app.control.retry("checkpoint-snoozed"), 1)
    expect([result(f"checkpoint-{name}") for name in ("running", "dead", "snoozed")], [7, 8, ("render-1", 1)])


RUN_LATER = ["checkpoint-dead", "checkpoint-once", "checkpoint-snoozed"]
