"""Makes every kind of write in a transaction, for `test_transactions.py`."""

import functools
from contextlib import suppress

from asgiref.sync import async_to_sync
from django.db import transaction

from dibs import Every, UnknownSchedule
from dibs.django import app
from shop.models import Order
from shop.tasks import double, query

RULE = Every(days=1)


def prepare():
    for name in ("plain", "paused", "resumed", "purged", "replayed", "dropped", "cancelled"):
        app.queue(name, type="quorum")
    for name in ("replayed", "dropped"):
        query.using(queue=name).enqueue("wrong")
    app.drain()
    double.using(queue="purged").enqueue(100)
    double.using(queue="cancelled", id="unwanted").enqueue(200)
    app.control.pause("resumed")
    for name in ("shop.paused", "shop.resumed"):
        app.task(name=name)(lambda: None)
    app.control.pause_task("shop.resumed")
    for name in ("removed", "paused", "resumed"):
        app.schedules.put(name, RULE, double.prepare(0))
    app.schedules.pause("resumed")


def write(*, is_async, must_fail):
    def call(owner, name, *args, **kwargs):
        method = async_to_sync(getattr(owner, f"a{name}")) if is_async else getattr(owner, name)
        return method(*args, **kwargs)

    schedules, control = functools.partial(call, app.schedules), functools.partial(call, app.control)
    with transaction.atomic():
        Order.objects.create()
        app.send("plain", "text")
        schedules("put", "added", RULE, double.prepare(1))
        schedules("run", "added")
        schedules("remove", "removed")
        schedules("pause", "paused")
        schedules("resume", "resumed")
        answers = [schedules("get", "added").name, schedules("get", "removed")]
        with suppress(UnknownSchedule):
            answers.append(schedules("remove", "removed"))
        answers += [call(app.job("unwanted"), "cancel"), control("purge", "purged")]
        answers += [control("replay", queue="replayed"), control("drop", queue="dropped")]
        control("pause", "paused")
        control("resume", "resumed")
        control("pause_task", "shop.paused")
        control("resume_task", "shop.resumed")
        app.broker.gate.override("printer", 3)
        call(double.using(queue="purged"), "enqueue", 2)
        transaction.set_rollback(must_fail)
    return answers


def state():
    queues = app.control.queues()
    return {
        "schedules": {each.name: each.is_paused for each in app.schedules},
        "paused": [each.name for each in queues if each.is_paused],
        "paused_tasks": [each.task for each in app.control.paused_tasks()],
        "dead": [each.name for each in queues if each.dead],
        "ready": {each.name: each.ready for each in queues if each.ready and each.name != "cancelled"},
        "is_cancelled": (job := app.job("unwanted").info()).status == "cancelled" or bool(job.cancel_asked),
        "limits": [each.name for each in app.broker.gate.report().limits],
    }
