"""A client that vanishes in the middle of a round trip keeps no lock."""

from contextlib import closing, contextmanager

import pytest

from dibs import Dibs
from dibs.brokers import read
from dibs.brokers.postgres import vanished
from dibs.brokers.postgres.admin import diagnostics
from dibs.brokers.postgres.consumer import thread, worker_session
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.brokers.postgres.database import Database
from dibs.brokers.sql.workers import CLAIM_BITS
from tests.brokers.postgres.consumers import long_lease_fixture, make_steady  # noqa: F401
from tests.support import packets
from tests.support.waiting import TIMEOUT, job, receive, until
from tests.tools.doctor.looking import found, look

pytestmark = pytest.mark.usefixtures("long_lease")

#: The locks of all unique keys.
LOCK_KEYS = (
    "SELECT pg_advisory_xact_lock('dibs.dibs_merges'::regclass::integer, key) FROM generate_series(0, 255) key"
)


@pytest.fixture
def world(postgres_world):
    postgres_world.open().queues()
    return postgres_world


@pytest.fixture
def pooled(world, pgbouncer):
    return world.url_for(port=pgbouncer.port)


def connect(url):
    return closing(Database(read(url), timeout=TIMEOUT).connect())


def send_a_part(connection):
    """Send the queued statements, but not the end of their round trip."""
    for text, (values, types, formats), _ in connection._take((b"BEGIN", *connection._settings)):
        connection._libpq.send_query_params(text, values, types, formats, 1)
    connection._libpq.flush()


def stuck(world):
    query = "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND wait_event = 'ClientRead' AND datname = %s"
    return [pid for (pid,) in world.sql(query + " AND query ~ 'dibs_'", [world.database])]


@contextmanager
def holding_keys(world, url, statement=LOCK_KEYS):
    with connect(url) as connection:
        before = len(stuck(world))
        connection.execute_verbatim(statement)
        send_a_part(connection)
        until(lambda: len(stuck(world)) > before)
        yield connection


def test_the_server_probes_a_direct_client(world, monkeypatch):
    monkeypatch.setattr(vanished, "PROBES", dict.fromkeys(vanished.PROBES, "1"))

    with holding_keys(world, world.url) as connection, packets.dropped(connection.fileno()):
        until(lambda: not stuck(world))


def test_the_probes_outlast_a_lease_unless_the_url_has_its_own(world):
    show = "SELECT name, setting FROM pg_settings WHERE name ~ '^tcp_' ORDER BY name"
    with connect(world.url + "?options=-c%20tcp_keepalives_idle%3D77") as connection:
        assert [int(value) for _, value in connection.execute_verbatim(show)] == [5, 77, 2, 20_000]


def test_behind_a_pooler_a_worker_ends_a_stuck_transaction(world, pooled, monkeypatch):
    monkeypatch.setattr(vanished, "ALLOWANCE", 0)
    monkeypatch.setattr(thread, "_CLOCK_EVERY", 0.0)
    with holding_keys(world, pooled), closing(world.open(pooled).consume(["a"], limit=1)) as consumer:
        until(lambda: not consumer.receive(1) and not stuck(world))


def test_behind_a_pooler_a_blocked_enqueue_ends_it_without_a_worker(world, pooled, monkeypatch):
    monkeypatch.setattr(vanished, "ALLOWANCE", 0)
    with holding_keys(world, pooled), closing(Dibs(pooled, handover_timeout=TIMEOUT)) as app:
        assert app.task(name="sync", unique=True)(lambda: None).enqueue().status() == "ready"


def test_a_transaction_within_its_allowance_stays(world, pooled):
    with holding_keys(world, pooled), connect(pooled) as other:
        assert other.execute(vanished._END).fetchall() == []


def test_a_slow_upload_that_has_locked_nothing_stays(world, pooled, monkeypatch):
    monkeypatch.setattr(vanished, "ALLOWANCE", 0)
    with holding_keys(world, pooled, "SELECT FROM dibs.dibs_meta"), connect(pooled) as other:
        assert other.execute(vanished._END).fetchall() == []


def test_a_role_that_may_not_mark_works_all_the_same(world, pooled):
    world.sql("REVOKE EXECUTE ON FUNCTION pg_advisory_xact_lock_shared(integer, integer) FROM PUBLIC")

    world.open(pooled).send([job("a", bytes(2 * vanished.MEGABYTE))])

    assert world.open().queues()[0].ready == 1


def test_a_large_statement_has_a_larger_allowance(world, pooled, monkeypatch):
    monkeypatch.setattr(vanished, "ALLOWANCE", 0)
    monkeypatch.setattr(vanished, "_PER_MEGABYTE", 1000)
    with connect(pooled) as slow, connect(pooled) as other:
        slow._opening = (b"BEGIN", *slow._settings)
        assert slow.execute("SELECT length(?)", ("x" * vanished.MEGABYTE,)).fetchone() == (vanished.MEGABYTE,)
        slow.execute_verbatim(LOCK_KEYS)
        send_a_part(slow)
        until(lambda: stuck(world))

        assert other.execute(vanished._END).fetchall() == []


def test_a_transaction_without_the_mark_is_never_ended(world, pooled, monkeypatch):
    monkeypatch.setattr(vanished, "ALLOWANCE", 0)
    with holding_keys(world, world.url, "SELECT FROM dibs.dibs_meta FOR UPDATE"):
        (unmarked,) = stuck(world)
        with holding_keys(world, pooled), connect(pooled) as other:
            vanished.end_stuck(other)

            until(lambda: stuck(world) == [unmarked])


@pytest.mark.parametrize(("worker", "ended"), [(1, 0), (2, 1)])
def test_only_the_newest_two_workers_search(world, pooled, monkeypatch, worker, ended):
    monkeypatch.setattr(vanished, "ALLOWANCE", 0)
    for _ in range(3):
        world.open().consume(["a"], limit=1)
    with holding_keys(world, pooled), connect(pooled) as other:
        assert len(other.execute(vanished._END + vanished._IF_NEWEST, (worker,)).fetchall()) == ended


def test_a_role_that_may_not_search_works_all_the_same(world, monkeypatch):
    monkeypatch.setattr(thread, "_CLOCK_EVERY", 0.0)
    world.sql("REVOKE SELECT ON pg_stat_activity FROM PUBLIC")
    world.open().send([job("a")])

    with closing(world.open().consume(["a"], limit=1)) as consumer:
        assert len(receive(consumer, 1)) == 1
        assert not consumer._thread._may_search


def test_the_jobs_of_a_worker_that_vanishes_behind_a_pooler_move(world, pooled, monkeypatch):
    broker = world.open(pooled)
    broker.send([job("a")])
    with closing((gone := PostgresWorkerSession(broker._engine._database, ["a"], None)).connection):
        gone.jobs.claim_next(gone.connection, "a", gone.id << CLAIM_BITS, 1)
        send_a_part(gone.connection)
        until(lambda: stuck(world))
        with closing(world.open().consume(["a"], limit=1)) as judge:
            make_steady(world)

            world.sql("UPDATE dibs.dibs_sessions SET lease = '1 ms' WHERE worker = 1")
            monkeypatch.setattr("dibs.brokers.postgres.consumer.recovery.lease", ShortLease())

            assert len(receive(judge, 1)) == 1


class ShortLease:
    """The module `lease`, as the recovery sees it."""

    LEASE = 0.001

    def __getattr__(self, name):
        return getattr(worker_session.lease, name)


def test_the_doctor_names_a_stuck_client(world, monkeypatch):
    with holding_keys(world, world.url + "?application_name=web"):
        monkeypatch.setattr(diagnostics, "_STUCK_AFTER", 3600.0)
        assert "stuck-client" not in found(look(world.url))
        monkeypatch.setattr(diagnostics, "_STUCK_AFTER", 0.0)

        finding, (pid,) = found(look(world.url))["stuck-client"], stuck(world)

    assert finding.what.startswith(f"Process {pid} (app, web, 127.0.0.1) holds locks of dibs")
    assert finding.mend.endswith(f"SELECT pg_terminate_backend({pid})")
