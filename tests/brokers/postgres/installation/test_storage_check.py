"""The check whether PostgreSQL can store a job."""

import pytest

from dibs.errors import AccessRefused, BrokerError
from tests.support.postgres_node import PostgresNode
from tests.support.rooted import as_root

SIZE = "SELECT sum(pg_relation_size(oid)) FROM pg_class WHERE relnamespace = 'dibs'::regnamespace"
READER = "IN ROLE pg_read_all_data"


def test_a_storage_check_leaves_less_for_vacuum_than_a_small_job(postgres_world):
    broker = postgres_world.open()
    broker.check_storage()
    ((before,),) = postgres_world.sql(SIZE)

    for _ in range(100):
        broker.check_storage()

    assert postgres_world.sql(SIZE)[0][0] - before < 100 * 500


def test_the_check_passes_where_temporary_files_are_forbidden(postgres_world):
    postgres_world.sql(f"ALTER DATABASE {postgres_world.database} SET temp_file_limit = 0")

    postgres_world.open().check_storage()


def test_every_role_sees_a_full_disk_while_it_is_full(postgres_world, root_user):
    instead = "only a volume of its own can be filled"
    with PostgresNode() as node:
        volume = node.directory / "volume"
        volume.mkdir()
        options = f"size=16m,mode=700,uid={(node.directory / 'data').stat().st_uid}"
        as_root("mount", "-t", "tmpfs", "-o", options, "dibs-test", str(volume), otherwise=instead)
        try:
            node.sql(f"CREATE TABLESPACE small LOCATION '{volume}'")
            node.sql("CREATE DATABASE shop OWNER app TABLESPACE small")
            node.sql(f"CREATE ROLE reader LOGIN PASSWORD 'secret' {READER}")
            writer, reader = (postgres_world.open(node.url("shop", user=user)) for user in ("app", "reader:secret"))
            writer.check_storage()
            with (volume / "log").open("wb", buffering=0) as file:
                file.write(bytes(17_000_000))

            for broker in (writer, reader):
                with pytest.raises(BrokerError, match="is full"):
                    broker.check_storage()

            (volume / "log").unlink()
            writer.check_storage()
        finally:
            as_root("umount", "--lazy", str(volume), otherwise=instead)


@pytest.mark.parametrize(("scope", "is_fault"), [("ROLE {role}", False), ("DATABASE {database}", True)])
def test_a_readers_own_read_only_setting_is_no_fault(postgres_world, scope, is_fault):
    world = postgres_world
    world.open().queues()
    with world.node.role(READER) as user:
        scope = scope.format(role=user.partition(":")[0], database=world.database)
        world.sql(f"ALTER {scope} SET default_transaction_read_only = on")

        with pytest.raises(BrokerError) as caught:
            world.open(world.url_for(user=user)).check_storage()

    assert isinstance(caught.value, AccessRefused) != is_fault
