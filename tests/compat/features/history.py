"""What operators look back on. On SQLite and PostgreSQL, the test ages it by three days between the workers."""

import time

from tests.compat import shop
from tests.compat.features import flows
from tests.compat.shop import HOUR, IS_SQL, app, expect, named, result, since


@app.task(queue="eu.mail")  # with the dot, the app must record that the queue is its own
def send(parts: list[int]) -> int:
    (shop.run if parts else shop.run_or_hang)()
    return len(parts)


def store():
    named(send, "history-flow").enqueue([flows.part("history-input", 1)])
    shop.wait_for_status("done", "history-flow")


def start_long_runs():
    send.using(id="history-running").enqueue([])
    shop.wait_for_start("history-running")
    shop.wait_for(lambda: bool(app.control.stack("history-running").frames), True)


RUN_AT_ONCE = ["history-running"]


def count_done():
    from dibs.ledger.periods import Window  # only this version has it there

    end = (int(time.time()) // HOUR + 1) * HOUR * 1000
    sums = app.broker.ledger.queue_sums(Window(end - 7 * 24 * HOUR * 1000, end), HOUR * 1000)
    return sum(each.done for each in sums if each.queue == "eu.mail")


def finish():
    expect(result("history-flow"), 1)
    shop.wait_for(count_done, 2)
    if IS_SQL and since("0.5.0"):
        expect(app.control.flow("history-input").counts, {"done": 2})
