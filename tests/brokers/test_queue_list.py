"""A queue that has jobs is listed, although it has no row in `dibs_queues`."""

import sqlite3
from contextlib import closing
from itertools import product

import pytest

from dibs import Dibs, Limit
from dibs.brokers.sql import queue_list
from dibs.cli.main import main
from tests.conftest import make_world

READERS = {
    "queues": lambda app: {queue.name: queue.ready for queue in app.control.queues()}.get("export-1"),
    "names": lambda app: sum(name == "export-1" for name in app.broker.ledger.queues()),
    "jobs": lambda app: len(app.jobs(queue="export-1").jobs),
    "delayed": lambda app: sum(queue.delayed for queue in app.control.queues() if queue.name == "export-2"),
    "limits": lambda app: len(app.broker.gate.report().limits),
    "purge": lambda app: app.broker.purge("export-1", state="ready"),
    "cancel": lambda app: app.job("first").cancel() and len(app.jobs(queue="export-1").jobs),
    "drain": lambda app: sum(outcome.result == b"1" for outcome in app.drain()),
}


def work(number: int) -> int:
    return number


@pytest.fixture(params=["sqlite", "postgres"])
def sql_world(request):
    with closing(make_world(request.param, request)) as world:
        yield world


@pytest.fixture
def app(sql_world):
    with closing(Dibs(sql_world.url)) as app:
        app.queue("export-*")
        plain, limited = app.task(name="plain")(work), app.task(name="limited", limit=Limit("api", running=1))(work)
        plain.using(queue="export-1", id="first").enqueue(1)
        plain.using(queue="export-2", delay=3600).enqueue(2)
        limited.using(queue="export-3").enqueue(3)
        if sql_world.name == "postgres":
            sql_world.sql("TRUNCATE dibs.dibs_queues")
        else:
            with closing(sqlite3.connect(app.broker.location)) as connection, connection:
                connection.execute("DELETE FROM dibs_queues")
        yield app


@pytest.mark.parametrize("reader", READERS)
def test_a_reader_finds_the_jobs_of_an_unlisted_queue(app, reader):
    assert READERS[reader](app) == 1


@pytest.mark.parametrize("sql_world", ["sqlite"], indirect=True)
def test_the_search_uses_the_indexes_of_the_states(app):
    with closing(sqlite3.connect(app.broker.location)) as connection:
        steps = [row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {queue_list.UNLISTED}")]

    assert [step.split()[0] for step in steps if "dibs_jobs" in step] == ["SEARCH"] * 12


@pytest.mark.parametrize("sql_world", ["postgres"], indirect=True)
@pytest.mark.usefixtures("app")
def test_a_role_that_may_only_read_still_gets_an_answer(sql_world, capsys):
    with sql_world.node.role("IN ROLE pg_read_all_data") as user:
        assert main(["jobs", "--url", sql_world.url_for(user=user)]) == 0

    assert "first" in capsys.readouterr().out


@pytest.mark.parametrize("sql_world", ["postgres"], indirect=True)
@pytest.mark.parametrize("login", ["role", "standby"])
@pytest.mark.usefixtures("app")
def test_a_login_that_cannot_write_finds_the_unlisted_queues(sql_world, login, capsys):
    node = sql_world.node
    with node.role("IN ROLE pg_read_all_data") if login == "role" else node.standby(is_synchronous=False) as made:
        url = sql_world.url_for(user=made) if login == "role" else made.url(sql_world.database)
        for name, new_queue in product(("queues", "names", "jobs", "delayed", "limits"), ("export-*", "unused")):
            with closing(Dibs(url)) as reader:
                reader.queue(new_queue)

                assert READERS[name](reader) == 1, name

        assert main(["doctor", "--url", url]) == 9
        assert "ready in queue 'export-1', and no worker" in capsys.readouterr().out
        assert main(["status", "--check", "--url", url]) == (9 if login == "role" else 1)
        assert "without consumers: export-1, export-2, export-3" in capsys.readouterr().out
