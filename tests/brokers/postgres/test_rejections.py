"""A rejected outcome buries its job only if the outcome is the cause, and the error does not pass."""

import gc
import weakref
from contextlib import suppress

import pytest

from dibs.brokers import faults
from dibs.brokers.postgres.consumer import thread as consumer_thread
from dibs.errors import BrokerError
from dibs.model.backoff import Backoff
from dibs.outcome import Done
from tests.brokers.postgres.consumers import HOUR, hold
from tests.support.waiting import until

CANCELLED, NO_MEMORY, CONSTRAINT = "57014", "53200", "23514"
#: The writes that only a done job needs, and those of any end.
DONE, ANY_END = "INSERT ON dibs.dibs_finished", "UPDATE OR DELETE ON dibs.dibs_states"


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(consumer_thread, "_BACKOFF", Backoff(first=0.001, limit=0.001))


def end_of_a_job(world, *, code, writes, times, held=None):
    """Return the status of a job that succeeds while some writes fail a number of times."""
    consumer, delivery = held or hold(world)
    world.sql(f"""
        CREATE SEQUENCE attempts;
        CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
            IF nextval('attempts') <= {times} THEN RAISE SQLSTATE '{code}'; END IF;
            RETURN NULL;
        END $$;
        CREATE TRIGGER fail AFTER {writes} FOR EACH ROW EXECUTE FUNCTION fail()""")
    ledger = world.open().ledger
    consumer.run_in_background()
    with suppress(BrokerError):
        consumer.settle([(delivery, Done())])
    until(lambda: ledger.job(delivery.message.id).status != "running")
    return ledger.job(delivery.message.id).status


@pytest.mark.parametrize("code", [CANCELLED, CONSTRAINT])
@pytest.mark.parametrize("times", [3, 4, 5, 6])
def test_an_error_that_hits_every_write_buries_no_job_whenever_it_ends(postgres_world, monkeypatch, code, times):
    monkeypatch.setattr(faults, "LASTS_AFTER", 0)

    assert end_of_a_job(postgres_world, code=code, writes=ANY_END, times=times) == "done"


@pytest.mark.parametrize("code", [CANCELLED, NO_MEMORY])
@pytest.mark.parametrize(("lasts_after", "end"), [(HOUR, "done"), (0, "dead")])
def test_an_error_of_a_busy_server_buries_a_job_only_if_it_lasts(postgres_world, monkeypatch, code, lasts_after, end):
    monkeypatch.setattr(faults, "LASTS_AFTER", lasts_after)

    assert end_of_a_job(postgres_world, code=code, writes=DONE, times=10) == end


def test_a_worker_that_has_reconnected_buries_a_rejected_job_and_keeps_no_old_session(postgres_world, caplog):
    caplog.set_level("CRITICAL", "dibs.postgres")  # a captured error would keep its connection
    consumer, _ = held = hold(postgres_world)
    first = weakref.ref(consumer._thread._session.connection)
    postgres_world.sql("""
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE datname = current_database() AND pid <> pg_backend_pid()""")
    until(lambda: consumer._thread._consumer._connection is not first())

    assert end_of_a_job(postgres_world, code=CONSTRAINT, writes=DONE, times=10**6, held=held) == "dead"
    gc.collect()
    assert first() is None
