"""Releases run and merge the jobs of `dibs_enqueue`, whose objects are added while their workers run."""

from contextlib import closing

import psycopg
import pytest

from tests.compat.releases import NEWEST, PYTHONS
from tests.compat.versions import Version
from tests.support.sql_calls import enqueue, read_job, warnings_of
from tests.support.waiting import until
from tests.support.workers import Worker

APP = """
from dibs import Dibs, Limit, Unique
app = Dibs()

def echo(page: int, text: str) -> str:
    return text

app.task(name="plain", queue="mail")(echo)
app.task(name="debounced", unique=Unique(by="page", debounce=0.001))(echo)
app.task(name="ordered", limit=Limit("pages", ordered=True).by("page"), fair="page", tags="page")(echo)
"""
MACHINE = """
import os
from dibs import Dibs, Limit
app, host = Dibs(), os.environ["DIBS_TEST_VERSION"]
app.task(name="label", queue=host, limit=Limit(host, ordered=True))(lambda: None)
"""
NEW_ORDER = """
import os
from dibs import Dibs, Limit
app, is_new = Dibs(), os.environ["DIBS_TEST_VERSION"] == "new"
app.task(name="label", queue="new", limit=Limit("all", ordered=True) if is_new else None)(lambda: None)
app.queue("old")
"""


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", NEWEST])
def test_an_old_worker_runs_and_merges_jobs_from_sql(postgres_world, tmp_path, monkeypatch, release):
    world, names = postgres_world, {}
    (tmp_path / "shop.py").write_text(APP)
    monkeypatch.setenv("DIBS_URL", world.url)
    exec(APP, names)
    with Worker(
        "shop:app", "-p", "1", directory=tmp_path / "logs", env={}, cwd=tmp_path, python=PYTHONS[release]
    ) as old:
        old.wait_ready()
        with closing(names["app"]) as app:
            app.drain()

        with psycopg.connect(world.url) as connection:
            ids = [enqueue(connection, "plain", {"page": 1, "text": "x" * 20_000})]
            ids += [enqueue(connection, "debounced", {"page": 1, "text": text}) for text in "abc"]
            connection.commit()

            until(lambda: world.sql("SELECT count(*) FROM dibs.dibs_states") == [(0,)])
            assert [read_job(connection, job_id)[1] for job_id in ids] == ["x" * 20_000, *"ccc"]
    assert world.sql("SELECT queue FROM dibs.dibs_jobs ORDER BY queue") == [("default",), ("mail",)]


@pytest.mark.parametrize("release", [NEWEST])
@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_a_call_gets_the_limit_of_its_queues_old_worker(postgres_world, tmp_path, release, is_rolled_back):
    (tmp_path / "shop.py").write_text(MACHINE)
    variables = {"DIBS_URL": postgres_world.url, "PYTHONPATH": str(tmp_path)}
    old, new = (Version(name, tmp_path, variables, release) for name in ("old", "new"))
    if is_rolled_back:
        new.python("-c", "import dibs; a = dibs.Dibs(); a.task(name='label', queue='old')(lambda: 0); a.drain()")

    with old.worker("shop:app"), psycopg.connect(postgres_world.url, autocommit=True) as connection:
        until(lambda: postgres_world.sql("SELECT count(*) FROM dibs.dibs_catalogs") == [(1,)])
        new.python("-c", "import shop; shop.app.drain()")
        for name in ("old", "new"):
            enqueue(connection, "label", queue=name, delay=3600)

    limits = postgres_world.sql("SELECT split_part(limit_key, ':', 1) FROM dibs.dibs_order ORDER BY position")
    assert limits == [("old",), ("new",)]


@pytest.mark.parametrize("release", [NEWEST])
def test_a_new_order_holds_in_the_queue_of_an_old_worker_with_the_old_code(postgres_world, tmp_path, release):
    (tmp_path / "shop.py").write_text(NEW_ORDER)
    variables = {"DIBS_URL": postgres_world.url, "PYTHONPATH": str(tmp_path)}
    old, new = (Version(name, tmp_path, variables, release) for name in ("old", "new"))

    with old.worker("shop:app", "-q", "old"), psycopg.connect(postgres_world.url, autocommit=True) as connection:
        until(lambda: postgres_world.sql("SELECT count(*) FROM dibs.dibs_catalogs") == [(1,)])
        new.python("-m", "dibs", "worker", "shop:app", "-q", "new", "-p", "1", "--burst")
        with connection.transaction(force_rollback=True):  # the old worker must not see the job
            enqueue(connection, "label", queue="old")
            places = connection.execute("SELECT split_part(limit_key, ':', 1) FROM dibs.dibs_order").fetchall()

    assert places == [("all",)]


@pytest.mark.parametrize("release", ["0.5.0"])
def test_calls_keep_their_order_after_an_upgrade_and_warn_after_a_rollback(postgres_world, tmp_path, release):
    (tmp_path / "shop.py").write_text(APP)
    variables = {"DIBS_URL": postgres_world.url, "PYTHONPATH": str(tmp_path)}
    old, new = (Version(name, tmp_path, variables, release) for name in ("old", "new"))
    drain = "-c", "import shop; shop.app.drain()"
    old.python(*drain)
    postgres_world.sql("ALTER FUNCTION dibs.dibs_enqueue SECURITY DEFINER")
    postgres_world.sql("CREATE FUNCTION dibs.dibs_enqueue(own integer) RETURNS integer LANGUAGE sql RETURN own")

    with psycopg.connect(postgres_world.url, autocommit=True) as connection:
        warnings = warnings_of(connection)
        ids = [enqueue(connection, "ordered", {"page": 1, "text": ""}, delay=3600)]
        new.python(*drain)
        ids += [enqueue(connection, "ordered", {"page": page, "text": ""}) for page in (1, 2)]
        old.python(*drain)
        assert [read_job(connection, job_id)[0] for job_id in ids] == ["unfinished", "unfinished", "done"]
        assert warnings == []

        for task in ("plain", "debounced", "ordered"):
            enqueue(connection, task, {"page": 3, "text": ""})

    assert ["Start a newer worker" in warning for warning in warnings] == [True]
    assert postgres_world.sql("SELECT proname FROM pg_proc WHERE prosecdef") == [("dibs_enqueue",)]
