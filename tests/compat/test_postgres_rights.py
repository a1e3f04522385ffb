"""A released version's check of a role's rights still passes after this version has upgraded the schema."""

import subprocess

import pytest

from dibs.brokers.postgres import installer
from tests.compat.releases import BROKERS, PYTHONS
from tests.support.waiting import TIMEOUT

ENQUEUE = """
import sys, psycopg
from dibs import Dibs
app = Dibs(sys.argv[1])
with psycopg.connect(sys.argv[2]) as connection:
    app.enqueue_in(connection, [app.task(name="work")(lambda: None).prepare()])
"""
LATER = {
    "dibs_later": ["CREATE TABLE dibs_later ()"],
    "dibs_later_1": ["CREATE FUNCTION dibs_later_1() RETURNS integer LANGUAGE sql RETURN 1"],
}


@pytest.mark.parametrize("release", [release for release, brokers in BROKERS.items() if "postgres" in brokers])
def test_an_old_producer_with_its_own_role_enqueues_after_the_upgrade(postgres_world, monkeypatch, tmp_path, release):
    def run_old(*words):
        command = [PYTHONS[release], *words]
        return subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT, check=True)

    world, known = postgres_world, installer.objects()
    with world.node.role() as user:
        script = run_old("-m", "dibs", "schema", "--url", world.url_for(user=user)).stdout
        world.sql(f"SET ROLE app; ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; {script}")
        monkeypatch.setattr(installer, "objects", lambda: known | LATER)
        broker = world.open()
        broker.queues()

        run_old("-c", ENQUEUE, world.url, world.url_for(user=user))

    assert [queue.ready for queue in broker.queues()] == [1]
