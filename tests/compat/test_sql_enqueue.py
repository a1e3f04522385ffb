"""The newest release runs and merges the jobs of `dibs_enqueue`, whose objects are added while its worker runs."""

from contextlib import closing

import psycopg
import pytest

from tests.compat.releases import NEWEST, PYTHONS
from tests.support.sql_calls import enqueue, read_job
from tests.support.waiting import until
from tests.support.workers import Worker

APP = """
from dibs import Dibs, Unique
app = Dibs()

def echo(page: int, text: str) -> str:
    return text

app.task(name="plain", queue="mail")(echo)
app.task(name="debounced", unique=Unique(by="page", debounce=0.001))(echo)
"""


@pytest.mark.parametrize("release", ["0.4.0", NEWEST])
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
