"""Jobs behind the key of a killed worker, a number that was set by hand, and a limit that the new code renames."""

import json

from dibs import Limit
from tests.compat import shop
from tests.compat.shop import HOUR, IS_OLD, app, expect, named


@app.task(limit=Limit("exports", running=1).by("account"))
def export(account: str) -> None:
    shop.run_or_hang()


@app.task(limit=Limit("before" if IS_OLD else "after", running=2))
def resize() -> None:
    shop.run()


@app.task(limit=Limit("mail", running=2))
def mail() -> None:
    shop.run()


def read(name, field):
    return [each[field] for each in json.loads(shop.dibs("limits", "--json"))["limits"] if each["name"] == name]


def store():
    shop.dibs("limits", "set", "mail", "--running", "5")
    named(mail, "limit-delayed", delay=HOUR).enqueue()
    named(resize, "limit-renamed", delay=HOUR).enqueue()


def start_long_runs():
    export.using(id="limit-running").enqueue("acme")
    shop.wait_for_start("limit-running")
    named(export, "limit-behind").enqueue("acme")


def store_without_worker():
    named(export, "limit-last").enqueue("acme")


RUN_AT_ONCE = ["limit-running", "limit-behind", "limit-last"]


def finish():
    expect(read("mail", "allowed"), [5])
    shop.wait_for(lambda: read("after", "delayed"), [1])
    expect(app.control.retry("limit-delayed", "limit-renamed"), 2)


RUN_LATER = ["limit-delayed", "limit-renamed"]
