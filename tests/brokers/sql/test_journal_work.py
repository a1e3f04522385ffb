"""A journal's work does not grow with the entries that it has no need of, in SQLite's steps or PostgreSQL's rows."""

import pytest

from dibs.brokers.tables import journal
from tests.support.sql_tables import work_of, write
from tests.support.waiting import job, receive

ENTRY = bytes(50)
#: What the journals have when the statistics are made, in entries of each job, and whether they are deleted first.
STATISTICS = {"none": None, "of an empty table": (0, False), "of short journals": (3, False), "of pruned": (50, True)}


@pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)
@pytest.mark.parametrize("jobs", [1, 20])
@pytest.mark.parametrize("statistics", STATISTICS.values(), ids=STATISTICS)
def test_writing_reading_and_deleting_skip_the_other_entries(world, monkeypatch, jobs, statistics):
    broker = world.open()
    broker.send([job("a", headers={"dibs-journal": 0}) for _ in range(jobs)])
    deliveries = receive(broker.consume(["a"], limit=jobs), jobs)
    ids = [each.message.id for each in deliveries]

    def fill(length):
        write(broker, lambda connection: [journal.add(connection, each, [ENTRY] * length) for each in ids])

    def work_behind(length):
        def act(broker, session):
            session.jobs.append(session.connection, [(each, ENTRY) for each in deliveries])
            pages = broker.ledger.journal_pages([(each, length * len(ENTRY)) for each in ids])
            assert [page.entries for page in pages.values()] == [[(length * len(ENTRY), ENTRY)]] * jobs
            session.jobs.forget(session.connection, ["pruned"])
            journal.delete(session.connection, ["another"])

        fill(length)
        return work_of(broker, act, monkeypatch)

    if statistics is not None:
        length, is_pruned = statistics
        fill(length)
        if is_pruned:
            write(broker, lambda connection: journal.delete(connection, ids))
        with broker._engine.session() as session:
            for statement in ("VACUUM", "ANALYZE"):
                session.connection.execute(statement).fetchall()
    work_behind(3)  # prepares the statements
    short, long = work_behind(50), work_behind(1000)

    assert 0 < long <= short * 1.1
