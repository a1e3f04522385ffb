"""What a version reports about the stored data, as JSON, without the fields that change with the time."""

import json
from contextlib import closing

import msgspec

from dibs import Dibs
from tests.compat import shop
from tests.compat.shop import IS_SQL, app, since


def read():
    found = {}
    if IS_SQL and since("0.3.0"):  # first, because the app's calls record again which queues with a dot it owns
        with closing(Dibs(namespace=app.namespace)) as without_queues:
            found["list"] = [job.id for job in without_queues.jobs(limit=1000).jobs]
    queues = [queue for queue in json.loads(shop.dibs("queues", "--json")) if queue["name"] != "timed"]
    # Before 0.4.0, a stalled job on RabbitMQ showed no progress.
    unknown = ["progress"] if not IS_SQL and since("0.3.0") and not since("0.4.0") else []
    found["jobs"] = _without({job: app.job(job).info() for job in shop.noted("named")}, *unknown)
    found["queues"] = _without(queues, "consumers", "forecast")
    if IS_SQL:  # RabbitMQ stores no sums
        found["charts"] = app.broker.ledger.minutes(app.job("state-done").info().enqueued)
    if since("0.2.0"):
        found["dead"] = sorted(app.control.dead(), key=lambda letter: letter.message.id)
        found["schedules"] = _without(list(app.schedules), "status", "error")
        found["limits"] = _without(json.loads(shop.dibs("limits", "--json")), "is_declared")
    if since("0.3.0"):
        found["audit"] = app.control.audit()
        found["errors"] = _without(app.control.errors().groups, "counts")
        found["tasks"] = app.control.tasks().tasks
        found["paused"] = app.control.paused_tasks()
    if since("0.4.0") and IS_SQL:  # RabbitMQ shows flows only while a worker runs
        found["flows"] = _without([app.control.flow(flow.id) for flow in app.control.flows()], "ran", "waited")
    return _without(found)


def _without(value, *fields):
    text = msgspec.json.encode(value, enc_hook=repr)
    return json.loads(text, object_hook=lambda found: {name: found[name] for name in found if name not in fields})
