"""Records a shop's night: its real tasks run through dibs' own runner and consumers, while dibs' clock is set back.

01:00  release 1.4.2; `back_up` takes most of the time until 02:00, and `reindex` from then until 03:00
02:10  release 1.5.0 breaks `send_invoice` in two ways
02:30  the mail provider answers 503 for twenty minutes
ten minutes before the present, the tenant birch floods the queue `exports`
"""

import datetime as dt
import os
from contextlib import ExitStack, closing, contextmanager
from unittest import mock
from zoneinfo import ZoneInfo

from dibs import __version__
from dibs.app import make_runner
from dibs.execution.run import Unwatched
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import now_ms
from dibs.outcome import RetryIn
from dibs.testing.clock import Clock
from tests.support.waiting import receive

MINUTE = 60_000
OLD_RELEASE, NEW_RELEASE = "1.4.2", "1.5.0"
#: In minutes after 01:00.
RELEASED, OUTAGE = 70, range(90, 110)
ORDERS_A_MINUTE = 3
#: The flood's jobs, the slots that work on them, and the seconds that each takes.
FLOOD, FLOOD_SLOTS, FLOOD_SECONDS = 2400, 2, 2
QUEUES = ("orders", "mail", "upkeep")


def night_zone():
    """Return a time zone in which it is now between 03:00 and 04:00."""
    ahead = (3 - dt.datetime.now(dt.UTC).hour + 11) % 24 - 11
    return ZoneInfo(f"Etc/GMT{-ahead:+d}")


class Script:
    """Plays the night on the broker of `shop.app`."""

    def __init__(self, shop, zone):
        self._shop, self._app = shop, shop.app
        self._clock = Clock()
        self._runner = make_runner(shop.app)
        self._orders = 0
        one = dt.datetime.now(zone).replace(hour=1, minute=0, second=0, microsecond=0)
        self._start = round(one.timestamp() * 1000)
        self._flooded = now_ms() // MINUTE * MINUTE - 10 * MINUTE
        #: The flood has been worked on until then.
        self._exported = self._flooded

    def record(self):
        """Play everything from 01:00 to the present."""
        minutes = (now_ms() - self._start) // MINUTE
        for release, part in ((OLD_RELEASE, range(RELEASED)), (NEW_RELEASE, range(RELEASED, minutes))):
            os.environ["DIBS_RELEASE"] = release
            with self._in_the_past(self._start + part[0] * MINUTE), ExitStack() as stack:
                general = stack.enter_context(self._consume(QUEUES))
                exporter = stack.enter_context(self._consume(["exports"]))
                general.show(_report(release))
                for minute in part:
                    self._play(minute, general, exporter)

    def catch_up(self):
        """Work on the flood until the present, so that its rate has no gap before a live worker takes over."""
        present = now_ms()
        with self._in_the_past(self._exported), self._consume(["exports"]) as exporter:
            self._export(exporter, until=present)

    def order(self):
        """Return the calls for a new order."""
        self._orders += 1
        shop, tenants = self._shop, list(self._shop.TENANTS)
        tasks = (shop.charge, shop.send_invoice, shop.send_mail)
        return [task.prepare(tenants[self._orders % len(tenants)], self._orders) for task in tasks]

    @contextmanager
    def _in_the_past(self, moment):
        self._clock.set(moment)
        with (
            mock.patch("dibs.model.message.clock", self._clock),
            mock.patch("dibs.brokers.postgres.clock.ServerClock.observe"),  # it would correct the clock
            mock.patch.object(self._shop, "work", lambda seconds: self._clock.set(self._clock.after(seconds))),
        ):
            yield

    def _consume(self, queues):
        return closing(self._app.broker.consume(list(queues), limit=100))

    def _play(self, minute, general, exporter):
        shop, start = self._shop, self._start + minute * MINUTE
        self._clock.set(start + 1)  # RabbitMQ's index takes a whole second for a rounded time
        shop.is_provider_down = minute in OUTAGE
        calls = [call for _ in range(ORDERS_A_MINUTE) for call in self.order()]
        if minute < 120:
            calls.append((shop.back_up if minute < 60 else shop.reindex).prepare(minute))
        self._app.enqueue_many(calls)
        if start == self._flooded:
            self._app.enqueue_many(shop.export.prepare("birch", page) for page in range(FLOOD))
        left = len(calls)
        while left:
            left = self._run(general, left)
        self._export(exporter, until=start + MINUTE)

    def _export(self, exporter, *, until):
        while self._exported + FLOOD_SECONDS * 1000 <= until:
            # Outcomes count in the minute of their batch, so a batch must not cross one.
            end = min(until, (self._exported // MINUTE + 1) * MINUTE)
            rounds = (end - self._exported) // (FLOOD_SECONDS * 1000)
            starts = [self._exported + turn * FLOOD_SECONDS * 1000 for turn in range(rounds)] * FLOOD_SLOTS
            self._exported += rounds * FLOOD_SECONDS * 1000
            self._run(exporter, len(starts), starts=sorted(starts), end=self._exported - 1)

    def _run(self, consumer, count, *, starts=None, end=None):
        """Run jobs side by side, and return how many of them will be retried."""
        deliveries = receive(consumer, count)
        assert len(deliveries) == count
        outcomes = []
        for delivery, start in zip(deliveries, starts or [now_ms() + 20] * count, strict=True):
            self._clock.set(start)
            outcomes.append((delivery, self._runner.begin(delivery.message).run(Unwatched())))
        self._clock.set(end or max(outcome.run.ended for _, outcome in outcomes))
        consumer.settle(outcomes)
        return sum(isinstance(outcome, RetryIn) for _, outcome in outcomes)


def _report(release):
    """Return the first report of a worker that starts now."""
    place = {"worker": f"shop:{os.getpid()}", "host": "shop", "pid": os.getpid(), "queues": list(QUEUES), "slots": 4}
    return WorkerInfo(**place, version=__version__, app="shop:app", started=now_ms(), at=now_ms(), release=release)
