"""Unique jobs that wait or run, and the calls that were merged into them. New calls must find the same keys."""

from dibs import Unique
from tests.compat import shop
from tests.compat.shop import HOUR, app, expect, named, result, since

HAS_DEBOUNCE = since("0.3.0")


@app.task(unique="page", queue="held")
def render(page: int, text: str) -> str:
    shop.run()
    return text


@app.task(unique=Unique(by="shop_id", while_running="skip"))
def crawl(shop_id: int) -> None:
    shop.run_or_hang()


@app.task(unique=Unique(by="page", debounce=HOUR) if HAS_DEBOUNCE else None)
def index(page: int, text: str) -> str:
    shop.run()
    return text


def store():
    render.using(id="unique-first").enqueue(1, "first")
    shop.note("merged", render.enqueue(1, "second").id)
    render.using(id="unique-own-key", key="mine").enqueue(2, "first")
    if HAS_DEBOUNCE:
        index.using(id="unique-debounced").enqueue(1, "first")
        index.enqueue(1, "last")


def start_long_runs():
    crawl.using(id="unique-running").enqueue(1)
    shop.wait_for_start("unique-running")


def store_without_worker():
    named(render, "unique-alone").enqueue(3, "first")
    shop.note("merged", render.enqueue(3, "second").id)


def meet():
    for call in (render.prepare(1, "new"), render.using(key="mine").prepare(4, "new"), render.prepare(3, "new")):
        shop.note("merged", app.enqueue_many([call])[0].id)


RUN_AT_ONCE = ["unique-running"]


def finish():
    expect([result(call) for call in shop.noted("merged")], ["first"] * 5)
    if HAS_DEBOUNCE:
        expect(app.control.retry("unique-debounced"), 1)
        expect(result("unique-debounced"), "last")


RUN_LATER = ["unique-first", "unique-own-key", "unique-alone", *(["unique-debounced"] if HAS_DEBOUNCE else [])]
