"""Workers whose claims collide are killed, some of them while they have the locks of keys."""

import pytest

from tests.support.colliding_fleet import CollidingFleet

pytestmark = pytest.mark.timeout(600)


def test_no_rule_is_broken_if_colliding_workers_are_killed_behind_pgbouncer(postgres_world, pgbouncer, tmp_path):
    with CollidingFleet(postgres_world, tmp_path, postgres_world.url_for(port=pgbouncer.port)) as fleet:
        workers = [fleet.start().wait_ready() for _ in range(6)]
        fleet.check_priorities()

        for _ in range(2):
            enough = {kind: fleet.count(kind) + 20 for kind in ("busy", "spare")}
            fleet.work_until(lambda enough=enough: all(fleet.count(kind) >= enough[kind] for kind in enough))
            fleet.kill_in_claim(workers.pop(0))
            workers.pop(0).kill()
            workers += [fleet.start().wait_ready() for _ in range(2)]
        fleet.drain()

        fleet.check_limits()
