"""An acknowledgement covers only jobs that have ended, so RabbitMQ redelivers the others if their worker dies."""

import asyncio
from itertools import product
from unittest.mock import Mock

from dibs.brokers.rabbitmq.queues.consumer.held import ChannelSession, HeldMessage, Replacement, key_of
from dibs.brokers.rabbitmq.queues.consumer.settlement import Acknowledger
from dibs.brokers.rabbitmq.queues.topology import Names
from tests.support.waiting import job

TAGS = range(1, 5)


class SimulatedChannel:
    """Tracks deliveries as the server does, which also rejects a tag that it does not hold."""

    is_open = True

    def __init__(self):
        self.unacknowledged = set(TAGS)

    def acknowledge(self, span, tags):
        if span:
            self.unacknowledged.remove(span)
            self.unacknowledged -= set(range(span))
        for tag in tags:
            self.unacknowledged.remove(tag)


class BlockedProducer:
    """Sends nothing, as during an alarm."""

    def __init__(self):
        self.unsent = []

    def submit(self, batch, _):
        self.unsent.append(batch)

    def recall_unsent(self, batch, on_recalled):
        self.unsent.remove(batch)
        on_recalled()


def test_the_retry_of_a_lost_job_is_published_only_if_the_job_comes_back_to_this_worker():
    async def check():
        producer, channel, message = BlockedProducer(), SimulatedChannel(), job("a")
        acknowledger = Acknowledger(Names(""), lambda: producer, Mock(), memory=1)
        session, hold = acknowledger.open_session(channel), HeldMessage(key_of(message, "put"))
        session.take(hold, 1)
        acknowledger.settle([], [(hold, Replacement(message.after_failure("boom")))])
        assert len(producer.unsent) == 1

        acknowledger.lose(session, untaken=())
        await asyncio.sleep(0)
        assert producer.unsent == []

        assert acknowledger.recognise(hold.key, acknowledger.open_session(channel), 2, generation=1, returns=1)
        assert (len(producer.unsent), channel.unacknowledged) == (1, set(TAGS))

    asyncio.run(check())


def test_exactly_the_running_jobs_stay_unacknowledged_in_whatever_order_jobs_end():
    for turns in product(range(3), repeat=len(TAGS)):
        channel = SimulatedChannel()
        session = ChannelSession(channel, memory=len(TAGS))
        ends = dict(zip(TAGS, turns, strict=True))
        for tag in TAGS:
            session.take(HeldMessage(None), tag)

        for turn in range(3):
            session.acknowledge([session.open[tag] for tag in reversed(TAGS) if ends[tag] == turn])

            assert channel.unacknowledged == set(session.open) == {tag for tag in TAGS if ends[tag] > turn}, ends
