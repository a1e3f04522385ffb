"""An acknowledgement covers only jobs that have ended, so RabbitMQ redelivers the others if their worker dies."""

from itertools import product

from dibs.brokers.rabbitmq.queues.consumer.held import ChannelSession, HeldMessage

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
