"""Schedules from the code and from `put`. One is paused, and the new code moves the task of another."""

from dibs import Cron, Every, current_job
from tests.compat import shop
from tests.compat.shop import IS_OLD, VERSION, app, expect


@app.task
def tick(region: str) -> None:
    shop.note(f"tick-{VERSION}", f"{region} {current_job().id}")


@app.task(queue="former" if IS_OLD else "default")
def report(region: str, *, pages: int) -> str:
    return f"{region} {pages}"


app.schedules.declare("declared", Every(seconds=1), tick.prepare("eu"))


def store():
    leap_day = Cron("0 3 29 2 *", zone="Europe/Berlin")
    app.schedules.put("added", leap_day, report.using(priority=7).prepare(region="us", pages=2))
    app.schedules.put("paused", leap_day, tick.prepare("asia"))
    app.schedules.pause("paused")
    app.schedules.put("paused", Every(seconds=1), tick.prepare("asia"))
    shop.wait_for(lambda: app.schedules.get("declared").last_success_at is not None, True)


def finish():
    shop.wait_for(lambda: len(set(shop.noted("tick-new", "eu")) - set(shop.noted("tick-old"))) >= 2, True)
    shop.wait_for(lambda: app.schedules.get("added").queue, "default")
    job = app.schedules.run("added")
    expect((job.result(shop.TIMEOUT), job.info().priority), ("us 2", 7))
    expect(shop.noted("tick-new", "asia"), [])
    app.schedules.resume("paused")
    shop.wait_for(lambda: bool(shop.noted("tick-new", "asia")), True)
