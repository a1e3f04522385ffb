"""A release's program that connects one app for each kind of write, and writes only after a line of input."""

import os
import sqlite3
import sys
from functools import partial

from msgspec.structs import replace

import dibs
from tests.compat.releases import releases_from

URL, RELEASE = os.environ["DIBS_URL"], os.environ["DIBS_TEST_RELEASE"]
EARLIER_ACTIONS, EARLIER_PAUSES = [], []


def fail():
    raise ValueError("not fixed")


def create():
    app = dibs.Dibs()
    app.task(name="plain")(lambda: None)
    app.task(name="fail", retries=0)(fail)
    app.queue("held")
    if RELEASE in releases_from("0.2.0"):
        app.task(name="unique", unique=True, limit=dibs.Limit("mail", running=1))(lambda number: None)
    return app


def store(app):
    app.tasks["fail"].using(id="dead").enqueue()
    app.drain()
    app.tasks["plain"].using(id="ready").enqueue()
    app.tasks["plain"].using(id="delayed", delay=3600).enqueue()
    app.broker.pause("held")
    if RELEASE in releases_from("0.2.0"):
        app.schedules.put("hourly", dibs.Every(hours=1), app.tasks["plain"].prepare())
        app.broker.gate.override("sms", 3)
    if RELEASE in releases_from("0.4.0"):
        app.control.pause_task("fail")
        EARLIER_PAUSES.extend(app.broker.paused_tasks())


def enqueue_in(app, connection):
    app.enqueue_in(connection, [app.tasks["plain"].prepare()])
    connection.commit()


def open_own_connection(app):
    """Return a connection that dibs has already checked."""
    if URL.startswith("sqlite"):
        connection = sqlite3.connect(app.broker.location)
    else:
        import psycopg

        connection = psycopg.connect(URL)
    enqueue_in(app, connection)
    return connection


def use_new_queue(app, name):
    app.queue(name)
    app.tasks["plain"].using(queue=name).enqueue()


def record_action(app):
    """As the dashboard does at a logout."""
    app.broker.record_action(replace(EARLIER_ACTIONS[0], at=EARLIER_ACTIONS[0].at + 1))


WRITES = {
    "0.1.0": {
        "enqueue": lambda app: app.tasks["plain"].enqueue(),
        "enqueue many": lambda app: app.enqueue_many([app.tasks["plain"].prepare() for _ in range(40)]),
        "enqueue to a new queue": partial(use_new_queue, name="new"),
        "claim a queue": partial(use_new_queue, name="other.held"),
        "cancel": lambda app: app.job("ready").cancel(),
        "drain": lambda app: app.drain(),
        "pause": lambda app: app.broker.pause("default"),
        "resume": lambda app: app.broker.resume("held"),
    },
    "0.2.0": {
        "enqueue with keys": lambda app: app.tasks["unique"].enqueue(1),
        "set a limit": lambda app: app.broker.gate.override("mail", 5),
        "reset a limit": lambda app: app.broker.gate.override("sms", None),
        "add a schedule": lambda app: app.schedules.put("daily", dibs.Every(days=1), app.tasks["plain"].prepare()),
        "pause a schedule": lambda app: app.schedules.pause("hourly"),
        "run a schedule": lambda app: app.schedules.run("hourly"),
        "remove a schedule": lambda app: app.schedules.remove("hourly"),
    },
    "0.3.0": {
        "purge": lambda app: app.control.purge("default"),
        "replay": lambda app: app.control.replay("dead"),
        "drop": lambda app: app.control.drop("dead"),
        "set a rate": lambda app: app.broker.gate.override_rate("mail", 5.0),
        "record an action": record_action,
    },
    "0.4.0": {
        "retry": lambda app: app.control.retry("delayed"),
        "pause a task": lambda app: app.broker.pause_task(replace(EARLIER_PAUSES[0], task="plain")),
        "resume a task": lambda app: app.broker.resume_task("fail"),
    },
}

first = create()

if __name__ == "__main__":
    store(first)
    calls = {"enqueue_in": partial(enqueue_in, first, open_own_connection(first))}
    other = dibs.Dibs(namespace="other")
    other.broker.pause("held")
    for since, writes in WRITES.items():
        for name, write in writes.items() if RELEASE in releases_from(since) else ():
            app = create()
            app.tasks["plain"].enqueue()
            if write is record_action:
                app.control.pause("held")
                EARLIER_ACTIONS += app.broker.ledger.audit(0, None, limit=1)
            calls[name] = partial(write, app)
    print("connected", flush=True)
    sys.stdin.readline()
    for name, call in calls.items():
        try:
            call()
        except Exception as error:  # noqa: BLE001 -- on the caller's connection, it is the driver's
            print(name, type(error).__name__, sep=": ", flush=True)
        else:
            print(name, "no error", sep=": ", flush=True)
