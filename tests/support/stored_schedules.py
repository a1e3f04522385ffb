"""Schedules in any state, stored without a worker and without waiting for a tick."""

from dibs.model.message import Message, now_ms
from dibs.schedules.changes import Restore
from dibs.schedules.records import Definition, Position, Record, Tick

#: 03:00 in Berlin, on 2020-01-01 and on 2100-01-01.
PAST, FUTURE = 1_577_844_000_000, 4_102_452_000_000
DAY = 86_400_000
TICKS = tuple(
    Tick(PAST + day * DAY, status) for day, status in enumerate(("missed", "dead", "done", "done", "skipped"))
)


def record(
    name, *, due=FUTURE, times=("0 3 * * *", "Europe/Berlin"), declared=False, private=False, delay=0, **state
):
    call = Message(
        id="", queue="mail", task="shop.digest", body=b'{"args":["swordfish"],"kwargs":{}}', is_private=private
    )
    definition = Definition(name=name, times=times, template=call, is_declared=declared, delay=delay)
    # The rule applies from `due`. A cursor in the future would mean that the clock was set back.
    position = Position(min(now_ms(), due - 1), former=((due - 1, due - 1, times),) * (due > now_ms()))
    return Record(definition=definition, created=now_ms(), position=position, **state)


def store(app, *records):
    app.broker.schedules.change([Restore(each.name, each) for each in records])


def store_each_status(app):
    store(
        app,
        record("daily", ticks=TICKS, last_success=PAST),
        record("late", due=PAST, times=5_400_000),
        record("broken", job_error="unknown-task"),
        record("held", due=PAST, is_paused=True, private=True),
        record("shop.digest", declared=True),
    )
