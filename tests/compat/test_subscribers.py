"""A subscriber of logical replication follows a migration, with the steps of the manual."""

from contextlib import closing

import pytest

from dibs import Dibs, Limit
from dibs.cli.main import main
from tests.compat import tables
from tests.compat.versions import Version
from tests.support.postgres_node import PostgresNode
from tests.support.waiting import until
from tests.support.worlds_postgres import PostgresWorld

STORE = """
import dibs
app = dibs.Dibs()
work = app.task(name="work", limit=dibs.Limit("api", rate=100))(lambda: 7)
app.drain()  # stores the task
work.enqueue()
app.broker.gate.override_rate("api", 50)
app.control.pause("default")
"""
UNSYNCHRONIZED = "SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r'"


@pytest.mark.parametrize("release", ["0.3.0", "0.6.0", "0.7.0"])
def test_a_subscriber_stops_at_the_migration_and_goes_on_after_the_sql(release, tmp_path, capsys):
    settings = {"wal_level": "logical", "wal_retrieve_retry_interval": 100, "max_replication_slots": 20}
    with PostgresNode(**settings) as first, PostgresNode(**settings) as second:
        source, copy = PostgresWorld(first), PostgresWorld(second)
        old = Version(release, tmp_path, {"DIBS_URL": source.url})
        for world in (source, copy):
            world.sql(old.dibs("schema"))
        source.sql("DELETE FROM dibs.dibs_meta; CREATE PUBLICATION everything FOR ALL TABLES")
        copy.sql(f"CREATE SUBSCRIPTION copy CONNECTION '{source.url_for(user='postgres')}' PUBLICATION everything")
        until(lambda: not copy.sql(UNSYNCHRONIZED))
        old.python("-c", STORE)

        assert main(["migrate", "--url", source.url_for(user="postgres")]) == 0
        until(lambda: any("logical replication target relation" in line for line in second.errors()))
        capsys.readouterr()
        main(["schema", "--url", copy.url])
        copy.sql(capsys.readouterr().out)
        copy.sql("ALTER SUBSCRIPTION copy REFRESH PUBLICATION")
        with closing(Dibs(source.url)) as app:
            app.task(name="work", limit=Limit("api", rate=100))(lambda: 8).enqueue()
            app.control.resume("default")
            assert len(app.drain()) == 2

        def differences():
            stored, copied = tables.read_all(source), tables.read_all(copy)
            return {name for name in stored if stored[name] != copied[name]} - {"dibs_meta", "dibs_sessions"}

        until(lambda: not differences())
        assert len(copy.sql("SELECT FROM dibs.dibs_limits WHERE terms LIKE '%50%'")) == 1
        with closing(Dibs(copy.url)) as app:
            assert [info.status for info in app.jobs().jobs] == ["done", "done"]
