"""The cost of the gate in memory."""

import sys
from contextlib import closing

from dibs import Dibs
from tests.conformance.gated import Shop


def calls(shop, key):
    """Count the function calls for enqueuing, merging and running a job."""
    events, before = [], sys.getprofile()
    sys.setprofile(lambda *_: events.append(1))
    try:
        shop.both.enqueue(key, key)
        shop.start(job := shop.both.enqueue(key, key))
        shop.end(job)
    finally:
        sys.setprofile(before)
    return len(events)


def test_waiting_jobs_do_not_slow_other_keys():
    with closing(Dibs("memory://")) as app, closing(Shop(app)) as shop:
        shop.start(shop.limited.enqueue("hot"))
        before = min(calls(shop, key) for key in range(4))

        app.enqueue_many(shop.both.prepare(-key, "hot") for key in range(1, 500))

        assert min(calls(shop, key) for key in range(4)) < 1.5 * before
