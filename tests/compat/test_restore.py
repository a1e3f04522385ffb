"""A release's dump is restored over the migrated schema, and is migrated again."""

import subprocess
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.cli.main import main
from tests.compat.releases import PYTHONS, releases_from
from tests.support import shapes
from tests.support.postgres_node import programs

PROGRAM = """
import sys
from dibs import Dibs
app = Dibs(sys.argv[1])
work = app.task(name="work")(lambda: 7)
work.using(id="done").enqueue()
app.drain()
work.using(id="waiting").enqueue()
"""

pytestmark = pytest.mark.parametrize("release", releases_from("0.3.0"))


def store_jobs(release, url):
    subprocess.run([PYTHONS[release], "-c", PROGRAM, url], check=True)


@pytest.mark.parametrize(("schema", "first"), [("public", "SELECT"), ("dibs", "DROP SCHEMA dibs CASCADE")])
def test_a_backup_is_restored_over_the_migrated_schema_in_one_transaction(
    release, postgres_world, tmp_path, schema, first
):
    url, dump = f"{postgres_world.url}?schema={schema}", tmp_path / "dump"
    store_jobs(release, url)
    subprocess.run([programs() / "pg_dump", "-Fc", "-f", dump, postgres_world.url], check=True)
    assert main(["migrate", "--url", url]) == 0
    fresh = shapes.of_postgres(postgres_world)
    with closing(Dibs(url)) as app:
        app.job("waiting").cancel()
    postgres_world.sql(first)

    subprocess.run(
        [programs() / "pg_restore", "--clean", "--if-exists", "-1", "-d", postgres_world.url, dump], check=True
    )

    assert main(["migrate", "--url", url]) == 0
    assert shapes.of_postgres(postgres_world) == fresh
    with closing(Dibs(url)) as app:
        app.task(name="work")(lambda: 8)
        app.drain()
        assert [app.job(name).result(0) for name in ("done", "waiting")] == [7, 8]
