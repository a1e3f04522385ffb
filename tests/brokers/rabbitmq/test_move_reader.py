"""Taking what is in a queue for a move: in which order it is kept."""

import asyncio
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

from dibs.brokers.rabbitmq.admin.move_reader import MoveReader

if TYPE_CHECKING:
    from dibs.brokers.rabbitmq.amqp.channel import Channel

_NOTHING = SimpleNamespace(data=b"")


class Endless:
    """A channel to a queue that somebody fills."""

    check = staticmethod(lambda: None)
    raw = SimpleNamespace(basic_ack=lambda *_, **__: None)

    async def get(self, name: str) -> tuple[object, object, bytes]:
        """Return one more."""
        return SimpleNamespace(delivery_tag=9, routing_key=name, redelivered=False), _NOTHING, b""


def test_who_fills_a_queue_keeps_no_mover_there() -> None:
    reader = MoveReader(cast("Channel", Endless()), "a", 1)
    reader._browser._on_message(
        None, SimpleNamespace(delivery_tag=1, routing_key="a", redelivered=False), _NOTHING, b""
    )
    batch = reader._next_batch()
    reader.is_over = True

    asyncio.run(reader.let_go([arrival.tag for arrival in batch]))

    assert reader._next_batch() == []


def test_what_was_asked_for_stands_before_what_came_by_itself_behind_it() -> None:
    reader = MoveReader(cast("Channel", None), "a", 4)

    for tag in (1, 3, 4, 2):  # who asked for 2 is woken when 3 and 4 have been read from the socket, too
        method = SimpleNamespace(delivery_tag=tag, routing_key="a", redelivered=False)
        reader._browser._on_message(None, method, _NOTHING, b"")

    assert [arrival.tag for arrival in reader._next_batch()] == [1, 2, 3, 4]
