"""The work behind an operator's questions on the SQL brokers does not grow with the jobs that are not asked for."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.tables import queries
from dibs.brokers.tables.ledger.letter_groups import summarize
from dibs.cli.input.filters import known_tasks
from dibs.ledger.job_info import JobSelection
from dibs.ledger.periods import HOUR
from dibs.model.error_groups import kind_of
from dibs.model.message import now_ms
from dibs.model.selection import Selection
from tests.conftest import make_world
from tests.support.errors import die, report, retry, traceback_of
from tests.support.sql_tables import count_rows, write
from tests.support.waiting import job

KINDS = [f"shop.{letter}Error" for letter in "ABCDEFGHIJKLMNOPQRST"]


@pytest.fixture(params=["memory", "postgres"])
def broker(request):
    with closing(make_world(request.param, request)) as world:
        yield world.open()


def watch(broker, read):
    """Return the result of `read(connection)`, and each of its statements with its parameters."""
    executed = []
    with broker._engine.snapshot() as connection:

        def execute(statement, parameters):
            executed.append((statement, parameters))
            return connection.execute(statement, parameters)

        return read(SimpleNamespace(execute=execute)), executed


def search(broker, selection):
    options = {"prefix": broker._prefix, "limit": 50, "budget": 3600}
    page, executed = watch(broker, lambda connection: queries.jobs(connection, selection, **options))
    return [info.id for info in page.jobs], executed


def seq_of(broker, job_id):
    query = "SELECT seq FROM dibs_jobs WHERE id = ?"
    return write(broker, lambda connection: connection.execute(query, (job_id,)).fetchone()[0])


def test_a_past_range_is_scanned_from_its_newest_job(broker):
    then = now_ms() - 5 * HOUR
    [ran] = die(broker, ["OSError: down"], then - HOUR)
    enqueued = job("a", enqueued=then)
    broker.send([enqueued, *(job("a", enqueued=now_ms()) for _ in range(20))])

    for job_id, time in ((enqueued.id, then), (ran, then - HOUR)):
        found, executed = search(broker, JobSelection(since=time, until=time + 1))

        assert found == [job_id]
        scans = [wanted["before"] for statement, wanted in executed if statement == queries.FITTING]
        assert scans == [seq_of(broker, job_id) + 1]


def test_a_job_at_which_the_search_for_a_range_stops_is_listed_only_if_it_is_in_the_range():
    then = now_ms() - HOUR
    jobs = [job("a", enqueued=time) for time in (then, then, now_ms())]
    with closing(make_world("memory", None)) as world:
        (broker := world.open()).send(jobs)
        places = [(1 + number * queries.STRIDE - bool(number), each.id) for number, each in enumerate(jobs)]
        write(broker, lambda connection: connection.executemany("UPDATE dibs_jobs SET seq = ? WHERE id = ?", places))

        assert search(broker, JobSelection(since=then, until=then + 1))[0] == [jobs[1].id, jobs[0].id]


def test_a_rare_group_is_found_without_a_scan_of_all_jobs(broker, monkeypatch):
    monkeypatch.setattr(queries, "_FEW", 5)
    rare, *_ = die(broker, ["KeyError: 1", *["OSError: down"] * 10], now_ms())

    found, executed = search(broker, JobSelection(error=kind_of("t", "failed", traceback_of("KeyError: 1")).id))

    assert found == [rare]
    assert queries.FITTING not in [statement for statement, _ in executed]


@pytest.mark.parametrize("broker", ["postgres"], indirect=True)
def test_one_statement_counts_the_failures_of_many_groups(broker, monkeypatch):
    errors, now, sent, take = (
        [f"{kind}: down" for kind in KINDS],
        now_ms(),
        [],
        PostgresConnection._take,
    )

    def spy(connection, *arguments):
        sent.extend(text for text, *_ in connection._queued if b"dibs_error_counts" in text and b"INSERT" in text)
        return take(connection, *arguments)

    monkeypatch.setattr(PostgresConnection, "_take", spy)
    retry(broker, errors[:10], now)
    retry(broker, errors, now)

    assert len(sent) == 2
    assert sorted(group.retried for group in report(broker).groups) == [1] * 10 + [2] * 10
    assert count_rows(broker, "dibs_error_counts") == 3 * 20


def test_the_jobs_are_not_read_for_the_name_of_a_task_that_ran_lately():
    reads = []
    app = SimpleNamespace(
        tasks={},
        control=SimpleNamespace(tasks=lambda since: SimpleNamespace(tasks=[SimpleNamespace(task="shop.bill")])),
        broker=SimpleNamespace(ledger=SimpleNamespace(tasks=lambda: reads.append("jobs") or {"shop.mail"})),
    )

    assert (known_tasks(app, "bill"), reads) == ({"shop.bill"}, [])
    assert (known_tasks(app, "mail"), reads) == ({"shop.bill", "shop.mail"}, ["jobs"])


def test_a_summary_of_dead_letters_takes_three_statements_for_many_groups(broker):
    die(broker, [f"{kind}: {age}" for age in ("old", "new") for kind in KINDS], now_ms())

    groups, executed = watch(broker, lambda connection: summarize(connection, broker._prefix + "a", Selection()))

    assert sorted(group.error.splitlines()[-1] for group in groups) == [f"{kind}: new" for kind in KINDS]
    assert len(executed) == 3
