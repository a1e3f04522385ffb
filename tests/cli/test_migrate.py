"""`dibs migrate`, and the migration at a worker's start."""

from contextlib import closing

import pytest

from dibs import Dibs
from tests.support.older_schemas import make_older, make_older_file

ENQUEUES_AT_START = """
@app.on_start
def warm_up():
    add.using(id="from-hook").enqueue(2)
"""


@pytest.fixture
def older(shell, postgres_world):
    shell.env["DIBS_URL"] = postgres_world.url
    with closing(Dibs(postgres_world.url)) as app:
        app.task(name="tasks.add")(lambda left: None).using(id="old").enqueue(1)
    make_older(postgres_world)
    return postgres_world


@pytest.mark.parametrize(("hook", "job_id", "result"), [("", "old", "3"), (ENQUEUES_AT_START, "from-hook", "4")])
def test_a_worker_migrates_when_it_starts(shell, older, hook, job_id, result):
    with (shell.directory / "tasks.py").open("a") as file:
        file.write(hook)
    assert shell.refused("status", code=1).endswith("run: dibs migrate\n")

    ran = shell.ok("worker", "tasks:app", "-p", "1", "--burst")

    assert ran.err.count("from schema version 1 to 2") == 1
    assert shell.ok("result", job_id).out.strip() == result


def test_a_worker_exits_and_names_the_older_one(shell, older):
    older.sql("""
        INSERT INTO dibs.dibs_workers (slot, pid, started, host, boot, lock, queues)
        VALUES (0, 7, 0, 'old', '', '', '');
        INSERT INTO dibs.dibs_sessions VALUES (1, now(), now(), '15 s', pg_postmaster_start_time(), 42)
    """)
    with older.connect() as worker:
        worker.execute("SELECT pg_advisory_lock(42)")

        refusal = shell.refused("worker", "tasks:app", "-p", "1", code=1)

    assert "still run: old:7. " in refusal


def test_the_command_creates_only_a_file_that_is_named(shell):
    assert "There is no database" in shell.refused("migrate", code=1, DIBS_URL=None)

    assert shell.ok("migrate").out.startswith(f"{shell.directory}/queue.db had no tables of dibs.")
    assert shell.ok("migrate").out.startswith(f"{shell.directory}/queue.db is ready for dibs ")
    assert "had no tables" in shell.ok("migrate", "--app", "tasks:app", DIBS_URL=None).out
    assert sorted(path.name for path in shell.directory.glob("*.db")) == ["dibs.db", "queue.db"]


def test_a_move_says_that_it_has_migrated_a_file(shell):
    shell.ok("migrate")
    make_older_file(shell.directory / "queue.db")

    assert "Migrated " in shell.ok("move", "sqlite:///queue.db", "sqlite:///other.db", "--dry-run").err


def test_rabbitmq_needs_no_migration(shell):
    assert shell.ok("migrate", "--app", "tasks:app", "--url", "amqp://127.0.0.1:1").out.endswith(
        " needs no migration.\n"
    )
