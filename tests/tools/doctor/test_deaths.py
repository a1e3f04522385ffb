"""The doctor counts deaths, also those whose letters are gone."""

from contextlib import closing

from dibs.model.selection import Selection
from dibs.outcome import Dead
from tests.conformance.asking import a_run
from tests.support.waiting import job, receive, until
from tests.tools.doctor.looking import findings


def test_a_dropped_letter_still_counts_as_a_death(shared_world):
    broker = shared_world.open()
    jobs = [job("a", task="known") for _ in range(30)]
    broker.send(jobs)
    with closing(broker.consume(["a"], limit=30)) as consumer:
        consumer.settle([(each, Dead("failed", "boom", run=a_run())) for each in receive(consumer, 30)])
    until(lambda: [queue.dead for queue in broker.queues(["a"], only=True)] == [30])

    assert broker.drop("a", Selection(ids=frozenset(each.id for each in jobs[:18]))) == 18

    wanted = "30 jobs died in the last hour, 0 in the hour before; at least 12 of them from known (failed)."
    until(lambda: findings(shared_world)["dead-letters-grow"].what == wanted)
