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
    render.using(id="unique-merged").enqueue(1, "second")
    render.using(id="unique-own-key", key="mine").enqueue(2, "first")
    if HAS_DEBOUNCE:
        index.using(id="unique-debounced").enqueue(1, "first")
        index.enqueue(1, "last")


def start_long_runs():
    crawl.using(id="unique-running").enqueue(1)
    shop.wait_for_start("unique-running")


def store_without_worker():
    named(render, "unique-alone").enqueue(3, "first")
    render.using(id="unique-merged-alone").enqueue(3, "second")


def meet():
    render.using(id="unique-new").enqueue(1, "new")
    render.using(id="unique-new-own-key", key="mine").enqueue(4, "new")
    render.using(id="unique-new-alone").enqueue(3, "new")


RUN_AT_ONCE = ["unique-running"]


def finish():
    calls = "merged", "merged-alone", "new", "new-own-key", "new-alone"
    expect([result(f"unique-{call}") for call in calls], ["first"] * 5)
    if HAS_DEBOUNCE:
        expect(app.control.retry("unique-debounced"), 1)
        expect(result("unique-debounced"), "last")


RUN_LATER = ["unique-first", "unique-own-key", "unique-alone", *(["unique-debounced"] if HAS_DEBOUNCE else [])]
