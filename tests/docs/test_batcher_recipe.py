"""The batcher of "Many jobs in one bulk call", as printed, with calls that end when the test says so."""

import asyncio

import pytest

from dibs import Bury, Retry
from tests.docs.reader import DOCS, blocks
from tests.support.waiting import TIMEOUT

BATCHER = blocks((DOCS / "recipes" / "bulk-calls.md").read_text())[0].code


class Model:
    """Records each call, which then waits for an answer."""

    def __init__(self, size=100):
        exec(BATCHER, names := {})
        self.batcher = names["Batcher"](self._send, size=size)
        self.calls = []
        self._answers = asyncio.Queue()

    async def add(self, *items):
        """Start a job for each item, one after the other."""
        jobs = []
        for item in items:
            jobs.append(asyncio.create_task(self.batcher.add(item)))
            await settle()
        return jobs

    async def answer(self, answer):
        self._answers.put_nowait(answer)
        await settle()

    async def _send(self, items):
        self.calls.append(items)
        answer = await self._answers.get()
        if isinstance(answer, BaseException):
            raise answer
        return answer


async def settle():
    """Let every task run until it waits."""
    for _ in range(10):
        await asyncio.sleep(0)


async def outcomes(jobs):
    return await asyncio.wait_for(asyncio.gather(*jobs, return_exceptions=True), TIMEOUT)


def test_all_items_that_arrive_during_a_call_go_into_the_next_one():
    async def scenario():
        model = Model()
        jobs = await model.add(*"abcd")
        assert model.calls == [["a"]]

        await model.answer(["A"])
        await model.answer(["B", "C", "D"])

        assert model.calls == [["a"], ["b", "c", "d"]]
        assert await outcomes(jobs) == [*"ABCD"]

    asyncio.run(scenario())


def test_full_batches_wait_for_the_running_call():
    async def scenario():
        model = Model(size=2)
        await model.add(*"abcdef")
        assert model.calls == [["a"]]

        await model.answer(["A"])
        assert model.calls == [["a"], ["b", "c"]]

        await model.answer(["B", "C"])
        await model.answer(["D", "E"])
        assert model.calls[2:] == [["d", "e"], ["f"]]

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (ConnectionError(), [ConnectionError, ConnectionError]),
        (Retry(), [Retry, Retry]),
        (["B"], [ValueError, ValueError]),
        (["B", "C", "D"], [ValueError, ValueError]),
        ([Bury("empty"), "C"], [Bury, str]),
    ],
    ids=["raises", "asks for a retry", "too few", "too many", "one bad item"],
)
def test_a_failure_reaches_only_its_own_jobs(answer, expected):
    async def scenario():
        model = Model()
        jobs = await model.add(*"abc")
        await model.answer(["A"])

        await model.answer(answer)
        jobs += await model.add("e")
        await model.answer(["E"])

        assert [type(job.exception() or job.result()) for job in jobs] == [str, *expected, str]
        assert [job.exception() is None for job in jobs[1:3]] == [kind is str for kind in expected]

    asyncio.run(scenario())


def test_a_cancelled_job_is_not_sent_and_harms_no_other():
    async def scenario():
        model = Model()
        sent, waiting, other = await model.add(*"abc")

        sent.cancel()
        waiting.cancel()
        await settle()
        assert model.calls == [["a"]]
        await model.answer(["A"])
        await model.answer(["C"])

        assert model.calls == [["a"], ["c"]]
        assert await outcomes([other]) == ["C"]

    asyncio.run(scenario())
