"""A worker counts its own queues, however many others there are."""

from tests.support.waiting import job, until


def test_only_the_named_queues_are_counted(world):
    broker = world.open()
    broker.send([job("a"), job("b")])

    until(lambda: any(info.ready for info in broker.queues(["a"], only=True)))

    assert [(info.name, info.ready) for info in broker.queues(["a"], only=True)] == [("a", 1)]
