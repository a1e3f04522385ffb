"""Start marks: a later delivery of a started attempt is told so, and no other one is."""

from dibs import Dead, Released, RetryIn
from dibs.model.checkpoints import after_snooze
from dibs.model.merging import refresh
from dibs.model.start_marks import has_start_mark, with_start_mark, with_void_mark
from tests.conformance.asking import a_run, life
from tests.support.start_marks import marked
from tests.support.waiting import TIMEOUT, job, receive


def take_job(world):
    broker = world.open()
    broker.send([job("a", task="once", id="j")])
    consumer = broker.consume(["a"], limit=4)
    return broker, consumer, receive(consumer, 1)[0]


def may_start(consumer, delivery):
    return not has_start_mark(delivery.message) and consumer.mark_start(delivery).result(TIMEOUT) == "stored"


def test_only_the_first_delivery_that_asks_may_start(world):
    broker, consumer, unstarted = take_job(world)
    consumer.settle([(unstarted, Released())])
    (first,) = receive(consumer, 1)

    assert may_start(consumer, first)

    consumer.close()
    other = broker.consume(["a"], limit=4)
    (again,) = receive(other, 1)
    assert not may_start(other, again)


def test_a_mark_outlasts_requeues_without_a_run(world):
    _, consumer, delivery = take_job(world)
    assert may_start(consumer, delivery)

    consumer.settle([(delivery, Released())])
    (delivery,) = receive(consumer, 1)
    consumer.settle([(delivery, RetryIn(0.0, delivery.message))])

    assert not may_start(consumer, receive(consumer, 1)[0])


def test_a_replay_a_snooze_a_retry_and_a_void_mark_each_allow_a_start(world):
    broker, consumer, delivery = take_job(world)

    assert may_start(consumer, delivery)
    consumer.settle([(marked(delivery), Dead("crashed", "lost", run=a_run()))])
    life(broker, "j", lambda job: job.status == "dead")
    assert broker.replay("a") == 1
    for end in (lambda job: after_snooze(job, ""), lambda job: job.after_failure("boom"), with_void_mark):
        (delivery,) = receive(consumer, 1)
        assert may_start(consumer, delivery)
        consumer.settle([(marked(delivery), RetryIn(0.0, end(delivery.message), a_run()))])

    assert may_start(consumer, receive(consumer, 1)[0])


def test_a_debounced_job_neither_gives_nor_takes_a_mark_with_newer_arguments():
    waiting, started = job("a"), with_start_mark(job("a"))

    assert not has_start_mark(refresh(waiting, started))
    assert has_start_mark(refresh(started, waiting))
