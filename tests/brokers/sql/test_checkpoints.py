"""Checkpoints in the job's row. `tests/conformance/test_checkpoints.py` has what holds on every broker."""

from contextlib import closing

import pytest

from dibs import Dibs
from dibs.ledger.job_info import Note, Progress
from dibs.model.headers import CHECKPOINT
from tests.conformance.deploying import Deployments
from tests.conformance.gated import Shop
from tests.conformance.saving import HOUR, hand_over, long_work, save, saved, snooze, start, values
from tests.support.waiting import receive

pytestmark = pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)


def test_a_note_is_stored_at_once_and_outlasts_its_consumer(world):
    broker, consumer, delivery = start(world)
    older = saved(delivery, last=1)
    newer = saved(older, last=2)

    consumer.note([(each, Note(Progress(3), checkpoint=each.message.headers[CHECKPOINT])) for each in (older, newer)])
    consumer.close()

    assert values(receive(broker.consume(["a"], limit=1), 1)[0].message) == {"last": 2}
    assert broker.ledger.job("j").progress == Progress(3)


def test_the_wait_after_a_snooze_of_zero_starts_with_the_snooze(world):
    broker, consumer, delivery = start(world, enqueued=1000)

    snooze(consumer, delivery)

    assert broker.ledger.job("j").due > HOUR * 1000


def test_a_call_of_a_producer_that_knows_no_checkpoints_makes_the_job_start_over(world):
    with closing(Dibs(world.url)) as app, closing(Dibs(world.url)) as old, closing(Shop(app)) as shop:
        job = app.task(name="index", unique="key")(long_work).enqueue(7)
        hand_over(shop.consumer, save(shop.consumer, shop.start(job), last=5))

        assert old.task(name="index", unique="key")(lambda key: None).enqueue(7).id == job.id

        assert values(shop.start(job).message) == {}


def test_a_job_that_a_deployment_merges_makes_the_other_start_over(world):
    with closing(Dibs(world.url)) as app, closing(Deployments(app)) as shop:
        job = shop.produce(unique="key").enqueue(7)
        snooze(shop.consumer, saved(shop.start(job), last=5), HOUR)
        call = shop.produce().enqueue(7)

        shop.deploy(unique="key").catch_up()

        shop.has_merged(call, job)
        assert values(shop.start(job).message) == {}
