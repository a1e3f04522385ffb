"""A socket is watched from a loop with `add_reader`, and from one without it."""

import asyncio

import pytest

from dibs.system.loops import watching
from dibs.system.sockets import connected_pair
from tests.support.waiting import TIMEOUT


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    add_reader = asyncio.AbstractEventLoop.add_reader


@pytest.mark.parametrize("make_loop", [asyncio.new_event_loop, asyncio.SelectorEventLoop, LoopWithoutReaders])
def test_each_message_causes_one_read(make_loop):
    ours, theirs = connected_pair()
    ours.setblocking(False)

    async def exchange():
        reads, received = asyncio.Queue(), []

        def read():
            received.append(None)
            reads.put_nowait(ours.recv(9))

        with watching(ours.fileno(), read):
            for message in (b"a", b"b", b"c"):
                theirs.send(message)
                assert await asyncio.wait_for(reads.get(), TIMEOUT) == message
        return len(received)

    with ours, theirs, asyncio.Runner(loop_factory=make_loop) as runner:
        assert runner.run(exchange()) == 3
