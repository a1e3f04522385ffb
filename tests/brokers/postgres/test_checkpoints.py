"""Checkpoints and start marks through an outage, and beside the transactions of callers."""

from contextlib import closing

import pytest

from dibs import Unique
from dibs.brokers.postgres.consumer.mailbox import Mailbox, Requests
from dibs.errors import BrokerUnavailable
from dibs.ledger.job_info import Note, Progress
from dibs.model.message import Delivery
from tests.brokers.postgres.consumers import long_lease_fixture  # noqa: F401
from tests.brokers.postgres.gate_races import open_shop_fixture, race_fixture  # noqa: F401
from tests.conformance.asking import a_run, life
from tests.conformance.saving import hand_over, long_work, resumable, save, saved, start, values
from tests.support.proxy import Proxy
from tests.support.start_marks import mark
from tests.support.waiting import receive, until

pytestmark = pytest.mark.usefixtures("long_lease")


def test_a_save_takes_one_statement_outside_a_transaction(postgres_world, monkeypatch):
    broker, consumer, delivery = start(postgres_world)
    connection = consumer._thread._session.connection
    shared = consumer._thread._consumer
    note, trips = shared.note, []

    def count(notes):
        before = connection.round_trips
        with monkeypatch.context() as patch:
            patch.setattr(connection, "transaction", None)
            note(notes)
        trips.append(connection.round_trips - before)

    monkeypatch.setattr(shared, "note", count)

    save(consumer, delivery, last=1)

    assert (trips, broker.ledger.job("j").checkpoints) == ([1], {"last": 1})


def test_a_start_mark_waits_for_the_disk_although_a_save_does_not(postgres_world):
    _, consumer, delivery = start(postgres_world)
    postgres_world.sql("""
        CREATE TABLE commits (number serial, setting text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
            INSERT INTO public.commits (setting) VALUES (current_setting('synchronous_commit')); RETURN NULL;
        END $$;
        CREATE CONSTRAINT TRIGGER at_commit AFTER UPDATE ON dibs.dibs_calls INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION note()
    """)

    assert mark(consumer, save(consumer, delivery, last=1)) == "stored"

    assert postgres_world.sql("SELECT setting FROM commits ORDER BY number") == [("off",), ("on",)]


def test_the_newest_save_of_an_outage_is_stored_after_it(postgres_world):
    broker = postgres_world.open()
    broker.send([resumable(id="j")])
    with Proxy(postgres_world.node.port) as proxy:
        consumer = postgres_world.open(postgres_world.url_for(port=proxy.port)).consume(["a"], limit=1)
        with closing(consumer):
            (delivery,) = receive(consumer, 1)
            consumer.run_in_background()
            with proxy.silence():
                proxy.cut()
                until(lambda: consumer._mailbox.post() and consumer._mailbox.outage)

                for last in range(3):
                    delivery = save(consumer, delivery, last=last)

            life(broker, "j", lambda job: job.checkpoints == {"last": 2})


def test_the_saves_of_an_outage_do_not_pile_up():
    first, second = (Delivery(message=resumable(), receipt=(seq, 1)) for seq in (1, 2))
    kept = [(first, Note(interrupted=a_run())), (second, Note(checkpoint="1")), (first, Note(checkpoint="3"))]
    with closing(Mailbox()) as mailbox, closing(mailbox):
        mailbox.outage = BrokerUnavailable("down")
        mailbox.post(notes=kept)

        requests = mailbox.collect(Requests(notes=[(first, Note(checkpoint="2")), (second, Note(Progress(1)))]))

    assert requests.notes == kept


@pytest.mark.parametrize("unique", ["key", Unique(by="key", debounce=0.001)], ids=["unique", "debounced"])
def test_a_call_whose_transaction_commits_late_makes_the_job_start_over(open_shop, postgres_world, unique):
    shop = open_shop()
    index = shop.app.task(name="index", unique=unique)(long_work)

    with postgres_world.connect(autocommit=False) as caller:
        (call,) = shop.app.enqueue_in(caller, [index.prepare(7)])
        job = index.enqueue(7)
        index.enqueue(7)
        shop.has("index", waiting=1)
        hand_over(shop.consumer, saved(shop.start(job), last=5))
        caller.commit()

    assert values(shop.start(job).message) == {}
    shop.has_merged(call, job)
