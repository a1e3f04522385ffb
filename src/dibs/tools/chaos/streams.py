"""Follows the stream of each job that writes one, and checks what its reader has at the end.

A reader starts with its job's first run, and continues as a new one after every few chunks.
"""

import asyncio
import threading
from collections.abc import Mapping
from concurrent.futures import Future, wait
from contextlib import suppress

import msgspec

from dibs.errors import BrokerBusy, BrokerUnavailable, DibsError, LedgerUnavailable, UnknownJob
from dibs.tools.chaos.account import Account
from dibs.tools.chaos.plan import PlannedJob, order_id
from dibs.tools.chaos.tasks import OUTPUT, app

#: The chunks after which a reader reconnects, and the seconds after which it tries again in an outage.
_CHUNKS, _PAUSE = 3, 0.5
#: Seconds that the readers get for their last chunks.
_TIMEOUT = 30.0


class StreamReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the check."""

    #: The done jobs whose stream was read, and those of them whose reader had to replace items.
    jobs: int = 0
    replaced: int = 0
    #: What was wrong with the items, by the job's id.
    wrong: dict[str, str] = {}


class StreamReaders:
    """All readers share one event loop, which has a thread of its own."""

    def __init__(self, account: Account, orders: Mapping[str, PlannedJob]) -> None:
        self._account = account
        self._orders = orders
        self._loop: asyncio.AbstractEventLoop | None = None
        self._readers: dict[str, Future[list[str]]] = {}
        self._replaced: set[str] = set()
        #: The number of jobs that `follow_new` has seen.
        self._known = 0

    def follow_new(self) -> None:
        """Start a reader for each job that has begun to run since the last call."""
        if self._known == len(self._account.runs):
            return
        for job in list(self._account.runs)[self._known :]:
            if (order := self._orders.get(order_id(job))) is not None and order.has_stream:
                self._readers[job] = asyncio.run_coroutine_threadsafe(self._read(job), self._running_loop())
        self._known = len(self._account.runs)

    def report(self) -> StreamReport:
        """Wait for the readers of the done jobs, and judge them. Without a ledger, there is nothing to judge."""
        done = {job: reader for job, reader in self._readers.items() if job in self._account.done}
        wait(done.values(), _TIMEOUT)
        faults = {}
        for job, reader in done.items():
            with suppress(LedgerUnavailable):
                faults[job] = self._find_fault(job, reader)
        wrong = {job: fault for job, fault in faults.items() if fault}
        return StreamReport(jobs=len(faults), replaced=len(self._replaced & faults.keys()), wrong=wrong)

    def close(self) -> None:
        """End the readers."""
        for reader in self._readers.values():
            reader.cancel()

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            threading.Thread(target=self._loop.run_forever, name="dibs-chaos-readers", daemon=True).start()
        return self._loop

    async def _read(self, job: str) -> list[str]:
        seen: list[str] = []
        after = None
        while True:
            try:
                chunks = await app.job(job).astream(OUTPUT, after=after)
                for _ in range(_CHUNKS):
                    if (chunk := await anext(chunks, None)) is None:
                        return seen
                    if chunk.start < len(seen):
                        self._replaced.add(job)
                    seen[chunk.start :], after = chunk.items, chunk.id
            except BrokerUnavailable, BrokerBusy, UnknownJob:  # a killed producer may not have recorded the job
                await asyncio.sleep(_PAUSE)

    def _find_fault(self, job: str, reader: Future[list[str]]) -> str:
        try:
            seen = reader.result(0)
        except LedgerUnavailable:
            raise
        except (DibsError, TimeoutError) as error:
            return str(error) or "the reader did not end"
        order = self._orders[order_id(job)]
        complete = [run.id for run in self._account.runs[job] if run.is_full]
        return "" if is_exact(seen, order, complete) else f"the reader has {seen[:3]} … {seen[-3:]} ({len(seen)})"


def is_exact(seen: list[str], order: PlannedJob, complete_runs: list[str]) -> bool:
    """Tell whether these are the items that a done job has written. See the tasks for them."""
    if order.kind == "saving":
        return seen == [str(item) for item in range(1, order.items + 1)]
    if order.kind == "flaky":
        return not seen
    return any(seen == [*(f"{run} {count}" for count in range(len(seen) - 1)), f"{run} end"] for run in complete_runs)
