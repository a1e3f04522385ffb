"""Claims of this version collide with those of 0.5.0, which offer no spares and never wait for a key."""

import signal

import pytest

from tests.support.colliding_fleet import CollidingFleet


@pytest.mark.parametrize("release", ["0.5.0"])
def test_no_rule_is_broken_while_claims_of_both_versions_collide(postgres_world, tmp_path, release):
    with CollidingFleet(postgres_world, tmp_path) as fleet:
        for worker in [fleet.start(version) for version in (release, release, "new", "new")]:
            worker.wait_ready()
        wanted = [("spare",), *((kind, version) for kind in ("busy", "claim") for version in (release, "new"))]

        fleet.check_priorities()
        fleet.work_until(lambda: all(fleet.count(*each) >= 5 for each in wanted))
        fleet.drain()

        fleet.check_limits()
        assert fleet.repeated() == []


@pytest.mark.timeout(600)
def test_no_rule_is_broken_while_colliding_workers_are_upgraded_and_rolled_back(postgres_world, tmp_path):
    with CollidingFleet(postgres_world, tmp_path) as fleet:
        workers = [fleet.start("0.5.0").wait_ready() for _ in range(4)]

        for turn, version in enumerate(["new"] * 4 + ["0.5.0"] * 4):
            if turn % 2:
                fleet.kill_in_claim(workers.pop(0))
            else:
                workers.pop(0).signal(signal.SIGTERM)
            workers.append(fleet.start(version).wait_ready())
            enough = fleet.count("busy", version) + 10
            fleet.work_until(lambda version=version, enough=enough: fleet.count("busy", version) >= enough)
        fleet.drain()

        fleet.check_limits()
        assert fleet.count("spare")
