"""An SQLite file of an older version is copied, and then migrated whole or not at all, by any process."""

import os
import shlex
import sqlite3
import stat
from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, Limit
from dibs.brokers import connect
from dibs.brokers.sqlite.storage import migration
from dibs.brokers.tables.schema import SCHEMA_VERSION
from dibs.errors import BrokerBusy, StoreGone, StoreUnusable
from dibs.process.deadlines import within
from tests.conformance.flowing import Mill
from tests.conformance.gated import Shop
from tests.support import shapes
from tests.support.older_schemas import make_older_file
from tests.support.waiting import job
from tests.support.worlds_sqlite import Process, SqliteWorld


@pytest.fixture
def world(tmp_path):
    with closing(SqliteWorld(tmp_path)) as made:
        yield made


@pytest.fixture
def older(world):
    """A file with one job."""
    with closing(world.open()) as broker:
        broker.send([job("a", id="old")])
    make_older_file(world.path)
    return world


def sql(path, *statement):
    with closing(sqlite3.connect(path, autocommit=True, timeout=60)) as connection:
        return connection.execute(*statement).fetchall()


def version(path):
    return sql(path, "SELECT version FROM dibs_meta")[0][0]


def list_queues(path):
    with closing(connect(f"sqlite:///{path}")) as broker:
        return [queue.name for queue in broker.queues()]


def upgrade(app, *changes):
    """Let an older release make these changes. The app's next call migrates the file."""
    app.close()
    make_older_file(app.broker.location)
    for change in changes:
        sql(app.broker.location, change)


@pytest.fixture
def app(world):
    with closing(Dibs(world.url)) as made:
        yield made


def test_a_read_migrates_the_file_and_keeps_a_copy_for_its_owner_alone(older, caplog):
    before = shapes.of_sqlite(older.path)

    assert older.open().ledger.job("old").status == "ready"

    copy = older.path.with_name("dibs.db.v3")
    assert (version(older.path), version(copy)) == (SCHEMA_VERSION, 3)
    assert (shapes.of_sqlite(copy), sql(copy, "SELECT id FROM dibs_jobs")) == (before, [("old",)])
    assert stat.S_IMODE(copy.stat().st_mode) == 0o600
    assert [path.name for path in older.path.parent.glob("*.part")] == []
    (notice,) = caplog.messages
    assert notice.endswith(f"delete its copy {copy}")


@pytest.mark.parametrize(
    "lacks",
    [
        [],
        ["DROP TABLE dibs_waiting", "DROP TABLE dibs_limits", "DROP TABLE dibs_terms", "DROP TABLE dibs_steps"],
        ["DROP INDEX dibs_waiting_turn", "DROP INDEX dibs_waiting_fair", "ALTER TABLE dibs_waiting DROP COLUMN turn"],
    ],
)
def test_the_migrated_tables_are_those_of_a_new_file(older, tmp_path, lacks):
    for statement in lacks:
        sql(older.path, statement)

    older.open().queues()

    list_queues(tmp_path / "fresh.db")
    assert shapes.of_sqlite(older.path) == shapes.of_sqlite(tmp_path / "fresh.db")
    assert sql(older.path, "SELECT * FROM dibs_meta") == sql(tmp_path / "fresh.db", "SELECT * FROM dibs_meta")


def test_the_applications_objects_may_need_what_only_its_own_connection_has(older):
    with closing(sqlite3.connect(older.path)) as own:
        own.create_function("is_valid", 1, bool, deterministic=True)
        own.create_collation("by_length", lambda one, other: len(one) - len(other))
        own.executescript("""
            CREATE TABLE items (name TEXT COLLATE by_length UNIQUE CHECK (is_valid(name)), valid AS (is_valid(name)));
            CREATE INDEX valid_items ON items (is_valid(name));
            CREATE VIEW similar AS SELECT * FROM table_of_an_extension;
            INSERT INTO items VALUES ('a');
        """)

    assert older.open().ledger.job("old").status == "ready"

    for path in (older.path, migration.copy_of(older.path, 3)):
        assert sql(path, "SELECT name FROM items NOT INDEXED") == [("a",)]


def test_the_rows_of_tables_with_renamed_columns_stay(app):
    app.queue("held")
    app.control.pause("held")
    app.broker.gate.override("mail", 5)
    tables = [table for table, *_ in migration.RENAMED_COLUMNS]
    before = [sql(app.broker.location, f"SELECT * FROM {table}") for table in tables]
    upgrade(app)

    assert app.control.queues("held")[0].is_paused

    assert [sql(app.broker.location, f"SELECT * FROM {table}") for table in tables] == before


def test_a_callers_exclusive_lock_on_a_file_without_wal_is_an_error_and_no_endless_wait(older, app):
    sql(older.path, "PRAGMA journal_mode = DELETE")
    work = app.task(name="work")(lambda: None)
    with closing(sqlite3.connect(older.path)) as own:
        own.execute("BEGIN EXCLUSIVE")

        with pytest.raises(BrokerBusy):
            app.enqueue_in(own, [work.prepare()])

    assert version(older.path) == 3


def test_the_copy_belongs_to_the_owner_of_the_file(older, root_user):
    os.chown(older.path, 4321, 4321)

    older.open().queues()

    assert migration.copy_of(older.path, 3).stat().st_uid == 4321


def test_a_live_worker_is_named_and_nothing_is_changed(world):
    consumer = world.open().consume(["a"], limit=1)
    ((name,),) = sql(world.path, "SELECT host || ':' || pid FROM dibs_workers")
    make_older_file(world.path)

    with pytest.raises(StoreUnusable, match=rf"still run: {name}\. .* Stop all old workers"):
        world.open().queues()

    assert (version(world.path), list(world.path.parent.glob("*.v3*"))) == (3, [])
    consumer.close()
    assert world.open().queues() != []


def test_the_advice_for_the_workers_in_a_restored_backup_works(world, tmp_path):
    world.open().consume(["a"], limit=1)
    backup = tmp_path / "backup.db"
    sql(world.path, "VACUUM INTO ?", (str(backup),))
    make_older_file(backup)
    with pytest.raises(StoreUnusable, match="lock files are missing") as refused:
        list_queues(backup)

    sql(*shlex.split(str(refused.value).partition("run: sqlite3")[2]))

    assert list_queues(backup) == ["a"]


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_an_enqueue_in_the_callers_transaction_migrates_with_it(older, app, ending):
    work = app.task(name="work", unique=True)(lambda: None)
    with closing(sqlite3.connect(older.path)) as own:
        own.row_factory = rows = lambda _cursor, row: {"row": row}
        own.execute("BEGIN IMMEDIATE")

        app.enqueue_in(own, [work.using(id="new").prepare()])

        assert own.row_factory is rows
        getattr(own, ending)()
    expected = (SCHEMA_VERSION, [("old",), ("new",)]) if ending == "commit" else (3, [("old",)])
    assert (version(older.path), sql(older.path, "SELECT id FROM dibs_jobs ORDER BY seq")) == expected
    assert version(migration.copy_of(older.path, 3)) == 3


def test_a_read_inside_the_callers_write_transaction_names_the_command(older, app):
    with closing(sqlite3.connect(older.path)) as own:
        own.execute("BEGIN IMMEDIATE")
        with pytest.raises(BrokerBusy, match=r"must migrate .* run: dibs migrate$"):
            within(0, lambda: app.job("old").status())

    assert app.job("old").status() == "ready"


def test_many_that_open_the_file_at_once_migrate_it_once(older):
    script = "sys.stdin.readline(); broker.queues(); say(broker.ledger.job('old').status)"
    with ExitStack() as stack:
        processes = [stack.enter_context(Process(older.url, script)) for _ in range(4)]
        for process in processes:
            process.tell("go\n")
        assert [process.heard() for process in processes] == ["ready"] * 4

    assert (version(older.path), version(migration.copy_of(older.path, 3))) == (SCHEMA_VERSION, 3)


@pytest.mark.parametrize("step", ["_change_tables", "_repair_jobs", "describe_migration"])
def test_a_kill_leaves_the_old_file_and_the_next_process_migrates_it(older, step):
    before = shapes.of_sqlite(older.path)
    script = f"""
from dibs.brokers.sqlite.storage import migration
migration.{step} = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
broker.queues()
"""
    with Process(older.url, script) as process:
        assert process.end() == -9

    assert (version(older.path), shapes.of_sqlite(older.path)) == (3, before)
    assert older.open().ledger.job("old").status == "ready"


def test_a_full_disk_is_reported_and_nothing_is_changed(older):
    sql(older.path, "INSERT INTO dibs_bodies VALUES ('old', zeroblob(2000000))")
    script = f"""
import resource
resource.setrlimit(resource.RLIMIT_FSIZE, ({1024 * 1024}, resource.RLIM_INFINITY))
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
try:
    broker.queues()
except Exception as error:
    say(type(error).__name__)
    say(str(error))
"""
    with Process(older.url, script) as process:
        assert process.heard() == "StoreUnusable"
        assert "nothing was stored" in process.heard()

    assert (version(older.path), list(older.path.parent.glob("*.v3*"))) == (3, [])
    assert older.open().ledger.job("old").status == "ready"


@pytest.mark.parametrize("number", [0, 2])
def test_a_version_that_no_release_has_written_is_refused(older, number):
    sql(older.path, "UPDATE dibs_meta SET version = ?", (number,))

    with pytest.raises(StoreUnusable, match=f"version {number}"):
        older.open().queues()


def test_a_later_version_is_used_until_its_oldest_passes_this_one(world):
    connected = world.open()
    connected.send([job("a")])
    sql(world.path, "UPDATE dibs_meta SET version = version + 1")

    for broker in (connected, world.open()):
        broker.send([job("a")])
        broker.check_storage()
    assert sql(world.path, "SELECT * FROM dibs_meta") == [(SCHEMA_VERSION + 1, SCHEMA_VERSION)]
    sql(world.path, "UPDATE dibs_meta SET oldest = version")

    for write in (lambda: connected.send([job("a")]), lambda: connected.pause("a")):
        with pytest.raises(StoreGone, match="Nothing was stored"):
            write()
    with pytest.raises(StoreUnusable, match="Upgrade dibs"):
        world.open().queues()
    assert sql(world.path, "SELECT count(*) FROM dibs_jobs") == [(3,)]


def test_rows_of_jobs_that_an_older_release_has_deleted_are_deleted(app):
    work = app.task(name="work", unique=True, tags="number")(lambda number: None)
    app.enqueue_many(work.using(id=name).prepare(number) for name, number in zip("abcd", (1, 2, 1, 2), strict=True))
    journals = "INSERT INTO dibs_journal VALUES ('a', 0, x'00'), ('b', 0, x'00')"
    header = """UPDATE dibs_jobs SET headers = json_set(headers, '$."dibs-journal"', 0)"""
    upgrade(app, journals, header, "DELETE FROM dibs_jobs WHERE id = 'a'")

    app.control.queues()

    for table in ("dibs_tags", "dibs_merges", "dibs_journal"):
        assert sql(app.broker.location, f"SELECT job FROM {table}") == [("b",)]


@pytest.mark.parametrize(
    "change", ["SELECT 1", "UPDATE dibs_jobs SET state = 0, due = NULL"], ids=["moved", "replayed"]
)
def test_jobs_with_keys_that_an_older_release_has_stored_are_parked(app, change):
    with closing(Shop(app)) as shop:
        shop.app.enqueue_many(shop.limited.prepare(7) for _ in range(2))
    query = "SELECT state, due, place FROM dibs_jobs LEFT JOIN dibs_waiting ON place = seq"
    parked = sql(app.broker.location, query)
    upgrade(app, "DELETE FROM dibs_waiting", change)

    app.control.queues()

    assert sql(app.broker.location, query) == parked


def test_an_ordered_job_follows_one_that_an_older_release_has_ended(app):
    book = app.task(name="book", limit=Limit("books", ordered=True))(lambda number: number)
    first, second = app.enqueue_many(book.prepare(number) for number in (1, 2))
    upgrade(app, f"UPDATE dibs_jobs SET state = 5, due = NULL, ended = 1 WHERE id = '{first.id}'")

    app.control.queues()

    assert sql(app.broker.location, "SELECT job FROM dibs_order") == [(second.id,)]
    app.drain()
    assert second.result(0) == 2


def test_flows_go_on_after_ends_that_an_older_release_has_recorded(app, monkeypatch):
    monkeypatch.setattr(migration, "_BATCH", 5)
    mill = Mill(app)
    jobs = [mill.total.enqueue([mill.number.prepare(0).output for _ in range(4)]) for _ in range(3)]

    upgrade(app, "UPDATE dibs_jobs SET state = 4, result = CAST('2' AS BLOB) WHERE task = 'number'")

    assert [mill.result(each) for each in jobs] == [8, 8, 8]
