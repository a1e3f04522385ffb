"""The forms of a call: typed, large and private arguments, keywords, a raw message, and a queue that is paused."""

import datetime as dt
import functools

from dibs import Message
from tests.compat import shop
from tests.compat.shop import app, expect, named, result, wait_for_status

WHEN, LARGE = dt.datetime(2026, 1, 2, tzinfo=dt.UTC), "é" * 50_000


@app.task
def describe(when: dt.datetime, text: str) -> tuple[int, bool]:
    shop.run()
    return when.year, text == LARGE


@app.task(private=True)
def login(password: str) -> None:
    shop.run()
    expect(password, "swordfish")


def locked(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return [args[0], function(*args, **kwargs)]

    return wrapper


@app.task
@locked
def clean(account: int, dry_run: bool = False) -> list:
    shop.run()
    return [account, dry_run]


@app.consumer("raw")
def listen(message: Message) -> None:
    shop.run()
    expect((message.text, message.headers["sender"]), ("text", "erp"))


def store():
    named(describe, "call-large-done").enqueue(WHEN, LARGE)
    named(login, "call-private-done").enqueue("swordfish")
    wait_for_status("done", "call-large-done", "call-private-done")


def store_without_worker():
    named(describe, "call-large").enqueue(WHEN, LARGE)
    named(login, "call-private").enqueue("swordfish")
    named(clean, "call-keywords").enqueue(dry_run=True, account=7)
    app.enqueue_many([named(describe, f"call-batch-{number}").prepare(WHEN, "") for number in range(2)])
    app.send("raw", "text", headers={"sender": "erp"}, id="call-raw")
    named(describe, "call-held", queue="held").enqueue(WHEN, "")


RUN_AT_ONCE = ["call-large", "call-private", "call-keywords", "call-batch-0", "call-batch-1", "call-raw"]


def finish():
    expect([result(job) for job in ("call-large-done", "call-large")], [(2026, True)] * 2)
    expect([result(job) for job in ("call-batch-0", "call-batch-1", "call-held")], [(2026, False)] * 3)
    expect(result("call-keywords"), [7, [7, True]])
    wait_for_status("done", "call-private", "call-raw")
    expect(app.job("call-private").info().body, None)


RUN_LATER = ["call-held"]
