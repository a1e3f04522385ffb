"""Blocking code that uses a coroutine's asynchronous object."""

import asyncio
import threading
from concurrent.futures import CancelledError, Future

import pytest

from dibs.process.lending import lend
from tests.support.waiting import TIMEOUT


def test_calls_run_in_the_lending_task_and_their_errors_reach_the_thread():
    async def fail():
        raise LookupError(asyncio.current_task().get_name())

    async def main():
        asyncio.current_task().set_name("lender")
        await lend(fail, lambda lent: lent.wait(lent.value))

    with pytest.raises(LookupError, match="lender"):
        asyncio.run(main())


def test_no_call_is_made_after_the_lender_is_cancelled():
    calls, is_cancelled, refusals = [], threading.Event(), Future()

    async def call():
        calls.append("made")

    def borrow(lent):
        is_cancelled.wait(TIMEOUT)
        for _ in range(2):
            with pytest.raises(CancelledError):
                lent.wait(call)
        refusals.set_result("both")

    async def main():
        lender = asyncio.create_task(lend(None, borrow))
        await asyncio.sleep(0)
        lender.cancel()
        await asyncio.wait([lender])
        is_cancelled.set()
        return await asyncio.wrap_future(refusals)

    assert asyncio.run(main()) == "both"
    assert calls == []


def test_calls_that_wait_for_each_other_all_get_a_thread():
    async def main():
        barrier = asyncio.Barrier(70)
        return await asyncio.gather(*(lend(None, lambda lent: lent.wait(barrier.wait)) for _ in range(70)))

    assert sorted(asyncio.run(main())) == list(range(70))
