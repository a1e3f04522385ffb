"""`dibs_job` tells what `Job.result` does."""

from contextlib import closing

import psycopg
import pytest

from dibs import Dibs, Retry
from tests.support.sql_calls import enqueue, read_job


@pytest.fixture
def app(postgres_world):
    with closing(Dibs(postgres_world.url, defaults={"retries": 0})) as made:
        yield made


@pytest.fixture
def connection(postgres_world):
    with closing(psycopg.connect(postgres_world.url, autocommit=True)) as made:
        yield made


def echo(value):
    return value


def fail(value):
    raise ValueError(value)


def test_a_done_job_has_its_result_or_the_reason_why_not(app, connection):
    task = app.task(name="echo")(echo)
    value = {"b": [1.5, "\0é"], "a": None}
    jobs = [task.enqueue(each) for each in (value, None, {7: (1, float("nan"))})]
    jobs.append(app.task(name="hidden", private=True)(echo).enqueue(1))

    app.drain()

    kept, none, odd, private = (read_job(connection, job.id) for job in jobs)
    assert kept == ("done", value, None, None)
    assert none == ("done", None, None, None)
    assert odd == ("done", {"7": [1, None]}, None, None)
    assert private[:2] == ("done", None)
    assert "private" in private[2]


def test_a_dead_job_has_its_reason_and_unless_it_is_private_its_error(app, connection):
    jobs = [app.task(name=str(private), private=private)(fail).enqueue("card 4111") for private in (False, True)]

    app.drain()

    public, private = (read_job(connection, job.id) for job in jobs)
    assert public[:3] == ("dead", None, "failed")
    assert "ValueError: card 4111" in public[3]
    assert private == ("dead", None, "failed", None)
    app.control.replay(all=True)
    assert read_job(connection, jobs[1].id) == ("unfinished", None, None, None)


def test_a_job_is_unfinished_while_it_waits_runs_or_will_be_retried(app, connection):
    seen = []

    @app.task(name="again", retries=1)
    def again():
        seen.append(read_job(connection, "job"))
        raise Retry(delay=3600) from ValueError("not yet")

    app.drain()
    enqueue(connection, "again", id="job")
    seen.append(read_job(connection, "job"))
    app.drain()

    assert seen == [("unfinished", None, None, None)] * 2
    status, _, _, error = read_job(connection, "job")
    assert (status, "not yet" in error) == ("unfinished", True)
    app.job("job").cancel()
    assert read_job(connection, "job") == ("cancelled", None, None, None)


def test_a_stalled_job_is_dead_until_its_input_is_replayed(app, connection):
    first = app.task(name="fail")(fail).prepare(1)
    job = app.task(name="echo")(echo).enqueue(first.output)
    assert read_job(connection, job.id)[0] == "unfinished"

    app.drain()

    assert read_job(connection, job.id)[:3] == ("dead", None, "dependency")
    app.control.replay(all=True)
    assert read_job(connection, job.id)[:3] == ("unfinished", None, None)


def test_an_unknown_or_deleted_job_has_no_row(app, connection):
    job = app.task(name="echo", keep=0)(echo).enqueue(1)

    app.drain()

    assert [read_job(connection, job_id) for job_id in (job.id, "unknown", None)] == [None] * 3


def test_an_id_that_is_used_again_no_longer_leads_to_the_job_that_took_its_call(app, connection):
    app.task(name="echo", unique=True)(echo)
    app.drain()
    for job_id in ("first", "merged"):
        enqueue(connection, "echo", {"value": 1}, id=job_id)
    app.drain()
    assert read_job(connection, "merged")[1] == 1

    app.tasks["echo"].using(id="merged").enqueue(2)
    app.drain()

    assert [read_job(connection, job_id)[1] for job_id in ("first", "merged")] == [1, 2]


def test_it_reads_by_index_even_if_the_statistics_date_from_an_empty_queue(app, connection):
    app.task(name="echo")(echo)
    app.drain()
    connection.execute("ANALYZE")
    connection.execute(
        "SELECT dibs.dibs_enqueue('echo', '{}', jsonb_build_object('id', n::text)) FROM generate_series(1, 500) AS n"
    )
    read = "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_xact_user_tables"

    with connection.transaction():
        (before,) = connection.execute(read).fetchone()
        assert [read_job(connection, job_id) is None for job_id in ("500", "501")] == [False, True]

        assert connection.execute(read).fetchone()[0] - before <= 3
