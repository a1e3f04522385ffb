"""Jobs with tags and arguments to search for, and the search of `dibs jobs`."""

from contextlib import closing

from dibs.model.headers import TAGS
from dibs.model.message import now_ms
from dibs.outcome import Dead
from tests.support.waiting import job, receive, until

ODD = "5%_ o'b \"<b>\x1b[2J https://x"


def add_tasks(app):
    def work(customer_id, text="", *, urgent=False): ...

    for name, options in {"plain": {}, "tagged": {"tags": "customer_id"}, "secret": {"private": True}}.items():
        app.task(name=name, **options)(work)
    return app


def send(app, task, *args, delay=None, **kwargs):
    sent = app.get_task(task).using(delay=delay).enqueue(*args, **kwargs)
    enqueued = now_ms()
    until(lambda: app.broker.ledger.find([sent.id]) and now_ms() > enqueued)
    return sent.id


def bury(broker):
    orders = {"a": "4711", "b": "4712", "c": "5", "odd": ODD, "order=5": "6", "private": "47s3cret"}
    broker.send(
        [
            job(
                "mail",
                id=name,
                task="shop.send",
                headers={TAGS: {"order": order}, "tenant": f"t{order}"},
                is_private=name == "private",
            )
            for name, order in orders.items()
        ]
    )
    with closing(broker.consume(["mail"], limit=6)) as consumer:
        consumer.settle([(delivery, Dead("failed", "boom")) for delivery in receive(consumer, 6)])
    until(lambda: len(broker.ledger.endings(list(orders))) == 6)


def jobs(shell, *words):
    return {each["id"] for each in shell.ok("jobs", "--json", *words).json()["jobs"]}
