"""Interrupts each call at one line after the other, and ends with the first place where that harms another call.

python -m tests.sweeps.interrupting URL SEED END
"""

import os
import sys
import threading
from concurrent.futures import Future

from dibs.process.threads import resolve
from tests.support.waiting import TIMEOUT
from tests.sweeps.calls import Shop, calls_of, points_of, run_until
from tests.sweeps.drawing import Draw


class Interruption(BaseException):
    """As `KeyboardInterrupt`, `JobTimeout` or gevent's `Timeout`."""


def in_thread(function) -> Future:
    future = Future()
    threading.Thread(target=resolve, args=(future, function), daemon=True).start()
    return future


def harm(shop: Shop, neighbour: Shop, name: str, point: int, timeout: float = TIMEOUT / 2) -> str:
    """Interrupt a call while another thread enqueues. Say what went wrong afterwards, or return ""."""
    call, ids = getattr(shop, name)()
    place, others, caught = "no line", [], []

    def interrupt(here: str) -> None:
        nonlocal place
        place = here
        others.append(in_thread(shop.plain.enqueue))
        threading.Event().wait(0.001)  # often enough for it to begin waiting for this thread
        raise Interruption

    def check() -> None:
        for other in others:
            assert shop.is_stored(other.result().id), "the other thread's job is lost"
        shop.check()
        neighbour.plain.enqueue()
        if name in {"result", "watch", "aenqueue", "retry", "resume_limit"}:
            getattr(shop, name)()[0]()
        if not (shop.url.startswith("amqp") and name == "enqueue_many"):  # which RabbitMQ does not promise
            assert len(shop.app.broker.ledger.find(ids)) in {0, len(ids)}, "a part of the jobs is stored"

    try:
        try:
            run_until(call, point, interrupt)
        except Interruption as error:
            caught.append(error)  # its traceback keeps the frames alive, as a log record or a REPL does
        in_thread(check).result(timeout)
        shop.check()
    except Exception as error:  # noqa: BLE001 -- any error is a harm
        return f"{name} at {place}: {error!r}"
    return ""


def main(url: str, draw: Draw) -> None:
    shop, neighbour = Shop(url), Shop(url)
    for name, part in draw.split(calls_of(url)):
        for point in part.cases(name, points_of(getattr(shop, name)), 4):
            if found := harm(shop, neighbour, name, point):
                print(found, flush=True)
                os._exit(1)  # closing may wait for a lock that is never released


if __name__ == "__main__":
    main(sys.argv[1], Draw.parse(*sys.argv[2:]))
