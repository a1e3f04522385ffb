"""Callers share a request only if it began after their call, and none suffers from another's failure."""

import asyncio

import pytest

from dibs.brokers.rabbitmq.amqp.shared_request import SharedRequest


async def settle():
    for _ in range(10):
        await asyncio.sleep(0)


class Server:
    """Leaves each request unanswered until the test resolves its future."""

    def __init__(self):
        self.requests = []
        self._shared = SharedRequest(self._request)

    async def call(self):
        task = asyncio.create_task(self._shared.run(None))
        await settle()
        return task

    async def answer(self, value):
        self.requests[-1].set_result(value)
        await settle()

    def _request(self, _connection):
        self.requests.append(asyncio.get_running_loop().create_future())
        return self.requests[-1]


def test_a_caller_never_gets_the_answer_of_a_request_that_began_before_its_call():
    async def main():
        server = Server()
        calls = [await server.call() for _ in range(3)]
        await server.answer("first")
        calls.append(await server.call())
        await server.answer("second")
        await server.answer("third")
        calls.append(await server.call())
        await server.answer("fourth")
        return [call.result() for call in calls]

    assert asyncio.run(main()) == ["first", "second", "second", "third", "fourth"]


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_the_next_caller_repeats_a_request_that_failed_or_was_cancelled(is_cancelled):
    async def main():
        server = Server()
        _, unlucky, *others = [await server.call() for _ in range(4)]
        await server.answer("too old")

        if is_cancelled:
            unlucky.cancel()
        else:
            server.requests[-1].set_exception(ConnectionError())
        await settle()
        await server.answer("current")

        assert unlucky.cancelled() or isinstance(unlucky.exception(), ConnectionError)
        assert [call.result() for call in others] == ["current"] * 2

    asyncio.run(main())
