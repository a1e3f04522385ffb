"""Rates that are used up, also by a cost or as a second limit, a paused key, and a rate that was set by hand."""

from dibs import Limit, Retry
from tests.compat import shop
from tests.compat.features import limits
from tests.compat.shop import HOUR, IS_OLD, app, expect, named, since, wait_for_status

HAS_COSTS = since("0.5.0")


@app.task(limit=Limit("vendor", rate=1, per=HOUR).by("account"))
def hourly(account: str) -> None:
    shop.run()


@app.task(limit=Limit("removed", rate=1, per=HOUR) if IS_OLD else None)
def freed() -> None:
    shop.run()


@app.task(limit=Limit("crm", rate=100, per=60, burst=10).by("account"))
def call(account: str) -> None:
    shop.run()
    if IS_OLD:
        raise Retry(delay=HOUR, pause_limit=True)


if HAS_COSTS:

    @app.task(limit=(Limit("gpu", running=1), Limit("tokens", rate=10_000, per=HOUR).cost("size")))
    def summarize(size: int) -> None:
        shop.run()


def store():
    shop.dibs("limits", "set", "crm", "--rate", "300")
    named(call, "rate-refused").enqueue("acme")
    shop.wait_for_retry("rate-refused")
    named(call, "rate-paused").enqueue("acme")
    for name, task, arguments in _used_rates():
        named(task, f"rate-{name}-first").enqueue(*arguments)
        wait_for_status("done", f"rate-{name}-first")
        named(task, f"rate-{name}-next").enqueue(*arguments)


def _used_rates():
    yield "hourly", hourly, ["acme"]
    yield "freed", freed, []
    if HAS_COSTS:
        yield "cost", summarize, [10_000]


def meet():
    hourly.using(id="rate-hourly-new").enqueue("acme")
    hourly.using(id="rate-hourly-other").enqueue("other")


RUN_AT_ONCE = ["rate-freed-next", "rate-hourly-other"]


def finish():
    expect([limits.read("crm", field) for field in ("rate", "per")], [[300], [60]])
    expect([app.control.resume_limit("crm", key="acme"), app.control.retry("rate-refused")], [1, 1])
    shop.dibs("limits", "set", "vendor", "--rate", "100/s")
    if HAS_COSTS:
        shop.dibs("limits", "set", "tokens", "--rate", "100000/s")


RUN_LATER = ["rate-refused", "rate-paused", "rate-hourly-next", "rate-hourly-new"]
RUN_LATER += ["rate-cost-next"] if HAS_COSTS else []
