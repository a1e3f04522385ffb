"""A role on PostgreSQL that does not own dibs' schema goes on after the owner has upgraded it."""

import subprocess

import pytest

from tests.compat.releases import releases_from
from tests.compat.versions import Version
from tests.support.postgres_node import programs

APP = """
import os, dibs, psycopg
app = dibs.Dibs()
work = app.task(name="work", unique=True)(lambda number: number)

def enqueue(number):
    with psycopg.connect(os.environ["DIBS_URL"]) as connection:
        app.enqueue_in(connection, [work.using(id=f"job-{number}").prepare(number)])
"""
FINISH = "enqueue(2); app.drain(); print(app.job('job-1').result(0), app.job('job-2').result(0))"


@pytest.mark.parametrize("release", releases_from("0.3.0"))
def test_a_role_keeps_its_rights_without_a_new_grant(release, postgres_world, tmp_path):
    def run_as_owner(script):
        psql = [programs() / "psql", "-qX", "-v", "ON_ERROR_STOP=1", postgres_world.url]
        subprocess.run(psql, input=script, text=True, check=True)

    with postgres_world.node.role() as user:
        old, new = (
            Version(each, tmp_path, {"DIBS_URL": postgres_world.url_for(user=user)}) for each in (release, None)
        )
        run_as_owner("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC")
        run_as_owner(old.dibs("schema"))
        old.python("-c", APP + "enqueue(1)")

        run_as_owner(new.dibs("schema", "--url", postgres_world.url))

        assert new.python("-c", APP + FINISH) == "1 2\n"
