"""Makes the pictures in docs/img, of an hour in a shop that is made up: `python -m tests.dashboard.pictures`."""

import json
import math
import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import msgspec
from playwright.sync_api import sync_playwright

from dibs import Dibs, FlowBox, FlowInfo
from dibs.brokers.contract import QueueInfo
from dibs.dashboard.access import Access
from dibs.dashboard.auth_middleware import Cookies
from dibs.dashboard.site import Site
from dibs.dashboard.source import DataSource
from dibs.dashboard.suggestions import Target
from dibs.ledger.error_report import ErrorGroup, ErrorReport
from dibs.ledger.forecast import Forecast
from dibs.ledger.job_info import JobInfo, Progress, RunInfo
from dibs.ledger.releases import Release
from dibs.ledger.snapshot import ExecutorInfo, Running, WorkerInfo
from dibs.ledger.statistics import MINUTE, Failure, Minute, PastRun, PastRuns
from dibs.model.error_groups import kind_of, message_of
from dibs.model.message import now_ms
from dibs.operations.reports.status import StatusSnapshot
from tests.dashboard.conftest import FLAGS, find_browser
from tests.dashboard.looking import Mode, eye
from tests.dashboard.serving import serving

_DOCS = Path(__file__).parents[2] / "docs" / "img"
_SPAN = 5 * MINUTE
#: Task, queue, and how long it runs, in ms.
_WEB = (("shop.resize", "default", 4000), ("mail.welcome", "mail", 1500), ("hooks.deliver", "webhooks", 9000))
_BATCH = (("reports.export_csv", "reports", 38_000), ("reports.nightly", "reports", 55_000))
_ERROR = """\
Traceback (most recent call last):
  File "/srv/shop/hooks.py", line 48, in deliver
    response = client.post(url, json=payload, timeout=10)
  File "/srv/shop/.venv/lib/python3.12/site-packages/httpx/_client.py", line 1144, in post
    return self.request("POST", url, content=content)
httpx.ConnectTimeout: timed out after 10.0 s: https://hooks.example.com/orders"""
_BUGS = (
    ("KeyError: 'vat_id'", "tax_line", "return VAT_LINE.format(account['vat_id'])"),
    ("TypeError: unsupported operand type(s) for -: 'int' and 'NoneType'", "total", "return cents - order.discount"),
)
_DEAD = "01993f2c-7a10-7c3e-9d52-aa61f2c0e9b1"


class Shop(DataSource):
    """What happened in the shop, the same each time but for the clock."""

    def __init__(self) -> None:
        super().__init__(Dibs("memory://"), hides_arguments=False)
        self._app.task(name="hooks.deliver")(_deliver)
        self._random = random.Random(7)
        self._now = now_ms()
        self._runs: list[PastRun] = []
        self._lost: list[PastRun] = []
        died, back = self._now - 150_000, self._now - 112_000
        self._work("web-2:3310", 4, _WEB, until=died)
        self._workers = [
            self._work("batch-1:982", 2, _BATCH),
            self._work("web-1:4127", 4, _WEB),
            self._work("web-2:3388", 4, _WEB, since=back),
        ]

    def status(self) -> StatusSnapshot:
        """Return four queues and three workers."""
        counts = (("default", 37, 7, 3), ("mail", 4, 5, 2), ("reports", 3, 2, 0), ("webhooks", 0, 10, 4))
        queues = [
            QueueInfo(
                name=name,
                ready=ready,
                running=2,
                delayed=delayed,
                dead=dead,
                consumers=2,
                is_paused=name == "reports",
            )
            for name, ready, delayed, dead in counts
        ]
        return StatusSnapshot(at=self._now, location="/srv/shop/dibs.db", queues=queues, workers=self._workers)

    def minutes(self, since: int) -> list[Minute]:
        """Return an hour with a slow quarter in it."""
        chance = random.Random(3)
        made = []
        for place in range(60):
            start = self._now - self._now % MINUTE - (59 - place) * MINUTE
            swell = 1 + 0.35 * math.cos(place / 9) + chance.uniform(-0.05, 0.05)
            jam = math.exp(-(((place - 40) / 4) ** 2))
            for queue, share in (("default", 420), ("mail", 150), ("reports", 12), ("webhooks", 85)):
                done = int(share * swell)
                wait = int(done * (35 + 210 * jam + chance.uniform(0, 12)))
                made.append(
                    Minute(
                        start=start,
                        queue=queue,
                        done=done,
                        retried=done // 130,
                        dead=int(place % 13 == 4 and queue == "webhooks"),
                        ran=done * 300,
                        waits=done,
                        waited=wait,
                        longest=int(180 + 2600 * jam + chance.uniform(0, 90)),
                        depth=int(share / 12 * (1 + 9 * jam + chance.uniform(0, 0.4))),
                    )
                )
        return [minute for minute in made if minute.start >= since - MINUTE]

    def releases(self):
        """Return an earlier release, and the one with which the slow quarter began."""
        return [
            Release(name="1.4.0", at=self._now - 9000 * MINUTE),
            Release(name="1.5.0", at=self._now - 26 * MINUTE),
        ]

    def forecasts(self, snapshot):
        """Return a forecast for each queue."""
        texts = (("shrinks", "empty in 12 s"), ("steady", "neither grows nor shrinks"))
        texts += (("paused", "waits until it is resumed"), ("empty", ""))
        return {
            queue.name: Forecast(queue=queue.name, trend=trend, text=text)
            for queue, (trend, text) in zip(snapshot.queues, texts, strict=True)
        }

    @property
    def control(self):
        """The calls that the pages make."""
        return SimpleNamespace(errors=self._errors, paused_tasks=list, audit=lambda **_: [])

    def _errors(self, **_):
        """Return an outage of a provider, and two bugs of the release."""
        _, release = self.releases()
        end, chance = self._now - self._now % MINUTE + MINUTE, random.Random(5)
        start, groups = end - 60 * MINUTE, []
        trace = 'Traceback (most recent call last):\n  File "/srv/shop/invoices.py", line 9, in {1}\n    {2}\n{0}'
        bugs = [("shop.send_invoice", trace.format(*bug), range(33, 60)) for bug in _BUGS]
        for (task, error, minutes), most in zip(
            [("hooks.deliver", _ERROR, range(8, 22)), *bugs], (26, 9, 4), strict=True
        ):
            counts = [chance.randint(most // 2, most) * (place in minutes) for place in range(60)]
            is_bug = minutes.stop == 60
            first = release.at + 2000 if is_bug else start + minutes.start * MINUTE + 14_000
            dead = sum(counts) if is_bug else 41
            groups.append(
                ErrorGroup(
                    **kind_of(task, "failed", error)._asdict(),
                    message=message_of(error),
                    job=f"{_DEAD[:-4]}{chance.getrandbits(16):04x}",
                    dead=dead,
                    retried=sum(counts) - dead,
                    counts=counts,
                    letters=dead,
                    first=first,
                    began=first,
                    last=min(start + minutes.stop * MINUTE, self._now) - most * 1000,
                    release=release.name if is_bug else None,
                    released=release.at if is_bug else None,
                )
            )
        return ErrorReport(groups=groups, start=start, end=end, step=60.0)

    def runs(self, since: int, *, limit: int) -> PastRuns:
        """Return what the workers ran."""
        latest = sorted(self._runs, key=lambda run: -run.ended)
        return PastRuns([run for run in latest if run.ended >= since][:limit], since)

    def failures(self, *, limit: int) -> list[Failure]:
        """Return what failed last."""
        found = (
            ("hooks.deliver", "webhooks", "httpx.ConnectTimeout: timed out", "retry"),
            ("mail.welcome", "mail", "ValueError: 'a@b' is not an address", "dead"),
            ("shop.resize", "default", None, "lost"),
        )
        return [
            Failure(
                id=f"{_DEAD[:-1]}{place}",
                task=task,
                queue=queue,
                attempt=1,
                at=self._now - place * 47_000,
                outcome=outcome,
                reason="failed" if outcome == "dead" else None,
                error=error,
            )
            for place, (task, queue, error, outcome) in enumerate(found * 2, start=1)
        ][:limit]

    def flow(self, job_id):
        """Return an import that one bad image has stalled."""
        steps = (
            ("download", 1, [], {"done": 1}, 0.4, 21),
            ("load_prices", 1, [], {"done": 1}, 0.4, 8.2),
            ("split_catalogue", 2, [0], {"stalled": 1}, 0.1, 4.5),
            ("resize", 3, [2], {"done": 11_999, "dead": 1}, 12, 187),
            ("store_product", 4, [3], {"done": 11_999, "stalled": 1}, 186, 54),
            ("publish", 5, [1, 4], {"stalled": 1}, 0, 0),
        )
        boxes = [
            FlowBox(
                tasks=[f"shop.{task}"],
                depth=depth,
                last_depth=depth,
                after=after,
                parents=after if task == "resize" else [],
                counts=counts,
                ids={state: [task] for state in counts},
                waited=waited,
                ran=ran,
                untimed=0,
            )
            for task, depth, after, counts, waited, ran in steps
        ]
        error = "ValueError: cannot identify image file 'products/8812.jpg'"
        return FlowInfo(
            id=job_id,
            task="shop.publish",
            status="stalled",
            counts={"done": 24_000, "dead": 1, "stalled": 3},
            changed=self._now,
            boxes=boxes,
            causes=[msgspec.structs.replace(self.job(_DEAD), task="shop.resize", error=error)],
        )

    def job(self, id: str) -> JobInfo:  # noqa: A002 -- the word of the API
        """Return the one that failed three times."""
        sent = self._now - 214_000
        starts = [sent + 10_000, sent + 36_000, sent + 80_000]
        outcomes = ("retry", "retry", "dead")
        workers = ("web-1:4127", "web-2:3310", "web-1:4127")
        runs = [
            RunInfo(attempt=at, started=start, ended=start + 10_000, worker=worker, outcome=outcome, error=_ERROR)
            for at, (start, outcome, worker) in enumerate(zip(starts, outcomes, workers, strict=True), start=1)
        ]
        order = {"order": 8812, "total": "149.00", "items": [{"sku": "A-11", "n": 2}]}
        called = {"args": ["https://hooks.example.com/orders", order], "kwargs": {"signed": True}}
        return JobInfo(
            id=id,
            task="hooks.deliver",
            queue="webhooks",
            status="dead",
            priority=4,
            attempt=3,
            enqueued=sent,
            started=starts[-1],
            ended=starts[-1] + 10_000,
            worker=workers[-1],
            reason="failed",
            error=_ERROR,
            body=json.dumps(called).encode(),
            tags={"order_id": "8812", "tenant": "acme"},
            runs=runs,
            log=["INFO connecting to hooks.example.com:443", "WARNING no answer yet, waiting"],
        )

    def _work(
        self,
        worker: str,
        slots: int,
        tasks: tuple[tuple[str, str, int], ...],
        *,
        since: int | None = None,
        until: int | None = None,
    ) -> WorkerInfo:
        """Have a worker run one job after the other in each slot; returns what it says of itself. Until: it died."""
        running = []
        for _ in range(slots):
            at = since or self._now - _SPAN - self._random.randrange(20_000)
            while at < (until or self._now):
                run = self._next(worker, tasks, at)
                if run.ended < (until or self._now):
                    self._runs.append(run)
                elif until is None:
                    running.append(run)
                else:
                    lost = msgspec.structs.replace(run, ended=until, outcome="lost")
                    self._runs.append(lost)
                    self._lost.append(lost)
                at = run.ended + int(self._random.expovariate(1 / 500))
        host, _, pid = worker.partition(":")
        return _snapshot(worker, host, int(pid), slots, self._now, [*_as_running(running)])

    def _next(self, worker: str, tasks: tuple[tuple[str, str, int], ...], at: int) -> PastRun:
        task, queue, takes = self._random.choices(tasks, weights=(5, 4, 2)[: len(tasks)])[0]
        job, attempt = f"{self._random.getrandbits(48):012x}", 1
        if tasks is _WEB and self._lost and self._lost[0].ended <= at:
            lost = self._lost.pop(0)
            job, task, queue, attempt = lost.id, lost.task or "", lost.queue, lost.attempt
        outcome = self._random.choices(("done", "retry", "dead"), weights=(90, 7, 2))[0]
        length = max(250, int(takes * self._random.lognormvariate(0, 0.6)))
        ended = at + length
        return PastRun(
            id=job, task=task, queue=queue, attempt=attempt, started=at, ended=ended, worker=worker, outcome=outcome
        )


def _deliver(url, order, *, signed): ...


def _as_running(runs: list[PastRun]) -> Iterator[Running]:
    for run in runs:
        progress = Progress(45_200, 120_000, "rows written") if run.queue == "reports" else None
        yield Running(
            id=run.id, task=run.task, queue=run.queue, attempt=run.attempt, since=run.started, progress=progress
        )


def _snapshot(worker: str, host: str, pid: int, slots: int, now: int, running: list[Running]) -> WorkerInfo:
    executor = ExecutorInfo(
        pid=pid + 1,
        started=now - 3_000_000,
        memory_bytes=61_000_000,
        finished=812,
        state="ready",
        running=running,
        held=len(running),
    )
    return WorkerInfo(
        worker=worker,
        host=host,
        pid=pid,
        version="0.3.0",
        app="shop:app",
        started=now - 3_000_000,
        at=now,
        queues=["default", "mail", "webhooks"],
        slots=slots,
        executors=[executor],
        memory_bytes=40_000_000,
    )


def main() -> None:
    """Make them."""
    site = Site(Shop(), Access(), is_read_only=False, cookies=Cookies(), target=Target())
    pictures: tuple[tuple[str, Mode, str, int], ...] = (
        ("dashboard", "light", "/", 1052),
        ("dashboard-dark", "dark", "/", 1052),
        ("dashboard-errors", "light", "/errors?from=1h", 990),
        ("dashboard-job", "light", f"/job?id={_DEAD}", 1160),
        ("dashboard-flow", "light", f"/flow?id={_DEAD[:-4]}41c7", 830),
        ("dashboard-phone", "phone", "/", 1180),
    )
    with sync_playwright() as playwright, serving(site.app) as url:
        browser = playwright.chromium.launch(executable_path=find_browser(), args=FLAGS)
        for name, mode, path, height in pictures:
            with eye(browser, mode) as tab:
                tab.open(url + path)
                tab.page.set_viewport_size({"width": tab.page.viewport_size["width"], "height": height})  # type: ignore[index]
                tab.wait_live().screenshot(path=_DOCS / f"{name}.png")
        browser.close()
        site.watch.close()


if __name__ == "__main__":
    main()
