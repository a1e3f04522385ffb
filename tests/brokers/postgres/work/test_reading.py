"""The work of reading from PostgreSQL, in pages and round trips. The conformance suite holds what is read."""

from contextlib import closing, contextmanager

import pytest

from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.sql.job_table import COUNT_DUE
from dibs.brokers.tables import queries
from dibs.ledger.job_info import JobSelection
from dibs.model.message import now_ms
from dibs.model.selection import TagFilter
from dibs.outcome import Dead, Done, Run
from tests.brokers.postgres.filling import fill
from tests.support.proxy import Proxy
from tests.support.sql_tables import ROWS_READ
from tests.support.waiting import job, receive

_TABLES = ("dibs_calls", "dibs_states", "dibs_finished", "dibs_tags")
_PAGES = """
SELECT sum(heap_blks_hit + heap_blks_read + coalesce(idx_blks_hit + idx_blks_read, 0)) FROM pg_statio_user_tables
WHERE relname = ANY (%s)
"""


def first_page(**conditions):
    return lambda broker: broker.ledger.jobs(JobSelection(**conditions), limit=20).jobs


READS = {
    "all": first_page(),
    "ready": first_page(statuses=frozenset({"ready"})),
    "delayed": first_page(statuses=frozenset({"delayed"})),
    "dead": first_page(statuses=frozenset({"dead"})),
    "done": first_page(statuses=frozenset({"done"})),
    "task": first_page(task="task1"),
    "queue": first_page(queue="mail"),
    "tag prefix": first_page(tags=(TagFilter("shop", "s", is_prefix=True),)),
    "one job": lambda broker: broker.ledger.job("job000000005"),
    "results": lambda broker: broker.ledger.watch("job000000005", is_ours=True).result(),
    "runs": lambda broker: broker.ledger.runs(now_ms() - 3_600_000, limit=20).runs,
    "failures": lambda broker: broker.ledger.failures(limit=20),
    "oldest ready": lambda broker: broker.ledger.ready_since(["mail"]),
    "dead letters": lambda broker: broker.dead("mail", limit=20),
}


def pages_of(world, broker, read):
    """Return how many pages of the jobs' tables and indexes a read touches."""

    def total():
        with broker._engine.session() as session, session.read():
            session.connection.execute("SELECT pg_stat_force_next_flush()")
        with broker._engine.session() as session, session.read():
            session.connection.execute("SELECT 1")  # the server flushes after it has answered
        return world.sql(_PAGES, [list(_TABLES)])[0][0]

    before = total()
    assert read(broker)
    return int(total() - before)


@pytest.fixture
def broker(postgres_world, monkeypatch):
    """A broker whose statistics date from empty tables. Its reads take few jobs at once and never run out of time."""
    monkeypatch.setattr(queries, "_FEW", 50)
    monkeypatch.setattr("dibs.brokers.tables.ready._FRONT", 50)
    monkeypatch.setattr("dibs.brokers.sql.admin.dead_letters.BATCH", 50)
    monkeypatch.setitem(queries.jobs.__kwdefaults__, "budget", 60)
    made = postgres_world.open()
    made.queues()
    for table in _TABLES:
        postgres_world.sql(f"ALTER TABLE dibs.{table} SET (autovacuum_enabled = off)")
    analyze(postgres_world)
    return made


@contextmanager
def preparing(world):
    """Lend a connection, and have its pages counted now. Its end would have them counted at some later time."""
    with world.connect() as connection:
        yield connection
        connection.execute("SELECT pg_stat_force_next_flush()")
        connection.execute("SELECT 1")


def analyze(world):
    with preparing(world) as connection:
        connection.execute("ANALYZE")


def fill_with(world, count):
    with preparing(world) as connection:
        connection.execute(f"TRUNCATE {', '.join(f'dibs.{table}' for table in _TABLES)} RESTART IDENTITY")
        fill(connection, finished=count, waiting=count, now=now_ms())


def test_a_first_page_costs_the_same_however_many_jobs_there_are(postgres_world, broker):
    def measure():
        return {name: pages_of(postgres_world, broker, read) for name, read in READS.items()}

    fill_with(postgres_world, 1500)
    few = measure()

    fill_with(postgres_world, 15_000)
    unanalyzed = measure()
    analyze(postgres_world)
    analyzed = measure()

    costs = {name: (few[name], unanalyzed[name], analyzed[name]) for name in READS}
    assert {name: pages for name, pages in costs.items() if max(pages) > 1.5 * pages[0] + 20} == {}


def test_reads_stay_cheap_after_a_vacuum_of_empty_tables(postgres_world, broker):
    ids = [f"job{number:09}" for number in range(480, 520)]
    reads = READS | {
        "endings": lambda broker: broker.ledger.endings(ids),
        "find": lambda broker: broker.ledger.find(ids),
    }
    fill_with(postgres_world, 500)
    with preparing(postgres_world) as connection:
        for table in _TABLES:
            connection.execute(f"ALTER TABLE dibs.{table} SET (vacuum_truncate = off); DELETE FROM dibs.{table}")
        connection.execute("ALTER TABLE dibs.dibs_calls ALTER seq RESTART")
        connection.execute("VACUUM ANALYZE")
        fill(connection, finished=500, waiting=500, now=now_ms())

    def rows_of(read):
        before = postgres_world.sql("SELECT sum(idx_tup_read) FROM pg_stat_user_indexes")[0][0]
        pages_of(postgres_world, broker, read)
        return postgres_world.sql("SELECT sum(idx_tup_read) FROM pg_stat_user_indexes")[0][0] - before

    rows = {name: rows_of(read) for name, read in reads.items()}

    assert {name: count for name, count in rows.items() if count > 3000} == {}


def test_counting_reads_no_history_and_each_waiting_job_once(postgres_world, broker):
    fill_with(postgres_world, 5000)
    postgres_world.sql("INSERT INTO dibs.dibs_queues SELECT 'q' || n, 0 FROM generate_series(1, 20) n")
    analyze(postgres_world)
    rows = """
        SELECT relname, seq_tup_read + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relid = t.relid)
        FROM pg_stat_user_tables AS t WHERE relname IN ('dibs_calls', 'dibs_states', 'dibs_finished')"""
    pages_of(postgres_world, broker, lambda broker: broker.ledger.queues())  # so that earlier reads are counted now
    before = dict(postgres_world.sql(rows))

    pages_of(postgres_world, broker, lambda broker: broker.queues())

    read = {table: count - before[table] for table, count in postgres_world.sql(rows)}
    assert read["dibs_states"] <= 2 * 5000
    assert read["dibs_calls"] + read["dibs_finished"] == 0


def test_round_trips_do_not_grow_with_the_jobs_that_are_read(postgres_world):
    broker = postgres_world.open()
    done, dead = [job("mail", task="t") for _ in range(40)], [job("post", task="t") for _ in range(40)]
    broker.send(done + dead)
    run = Run(now_ms(), now_ms())
    with closing(broker.consume(["mail", "post"], limit=80)) as consumer:
        outcomes = {"mail": Done(b"1", run=run), "post": Dead("failed", "boom", run=run)}
        consumer.settle([(each, outcomes[each.message.queue]) for each in receive(consumer, 80)])

    with closing(Proxy(postgres_world.node.port)) as proxy:
        distant = postgres_world.open(postgres_world.url_for(port=proxy.port))
        distant.queues()
        trips = []
        for read in (
            lambda: distant.ledger.jobs(JobSelection(statuses=frozenset({"done"})), limit=50).jobs,
            lambda: distant.ledger.find([each.id for each in done]),
            lambda: distant.dead("post", limit=50),
        ):
            before = proxy.round_trips
            assert len(read()) == 40
            trips.append(proxy.round_trips - before)
        distant.close()

    assert max(trips) <= 6


def test_the_servers_clock_decides_what_is_listed_as_due(postgres_world, monkeypatch):
    monkeypatch.setattr(ServerClock, "observe", lambda clock, *_, **__: setattr(clock, "skew", -7_200_000))
    broker = postgres_world.open()
    message = job("mail", task="t", delay=3600)
    broker.send([message])

    listed = broker.ledger.jobs(JobSelection(statuses=frozenset({"delayed"})), limit=1).jobs

    found = [*listed, broker.ledger.job(message.id), broker.ledger.find([message.id])[message.id]]
    assert [each.status for each in found] == ["delayed"] * 3
    assert broker.ledger.ready_since(["mail"]) == {}


def test_a_backlog_that_is_too_large_to_count_says_so(postgres_world, monkeypatch):
    monkeypatch.setattr(queries, "_MOST_COUNTED", 3)
    broker = postgres_world.open()
    broker.send([*(job("a", task="t") for _ in range(9)), job("b", task="u")])

    backlog = broker.ledger.backlog()

    assert (backlog.counts, backlog.is_cut) == ({("a", "t"): 4, ("b", "u"): 1}, True)


def test_the_count_of_due_jobs_reads_none_of_those_that_are_not_due(postgres_world, broker):
    with postgres_world.connect() as connection:
        fill(connection, finished=0, waiting=20_000, now=now_ms())

    with broker._engine.session() as session, session.connection.transaction():
        (before,) = session.connection.execute_verbatim(ROWS_READ).fetchone()
        count = f"SELECT {COUNT_DUE.replace('dibs_jobs', 'dibs_states')}"
        assert session.connection.execute(count, {"queue": "mail", "now": now_ms()}).fetchone() == (0,)

        assert session.connection.execute_verbatim(ROWS_READ).fetchone()[0] - before < 20
