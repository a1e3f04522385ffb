"""Rolling deployments to and from 0.3.0 and later releases, while flows, rates and pauses are in flight."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from dibs import BrokerError, Dibs
from dibs.model.message import new_id
from tests.compat.releases import NEWEST
from tests.compat.versions import Version, finished
from tests.support.postgres_node import programs
from tests.support.waiting import until

PROGRAM = "tests.compat.in_flight"
APP = f"{PROGRAM}:app"


def versions(url, folder, release):
    variables = {"DIBS_URL": url, "DIBS_APP": APP, "DIBS_TEST_NAMESPACE": f"t{new_id()[-12:]}"}
    return [Version(name, folder, variables, release, PROGRAM) for name in ("old", "new")]


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0", NEWEST])
@pytest.mark.parametrize("order", [1, -1], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_waiting_jobs_wait_through_a_deployment_and_then_run_once(shared_world, tmp_path, release, order):
    first, second = versions(shared_world.url, tmp_path, release)[::order]
    expected = ["fanned", "fanned-first", "this-hour"]
    first.step("pause")

    with ExitStack() as first_worker:
        first_worker.enter_context(first.worker(APP))
        first.step("store_waiting")
        with second.worker(APP):
            expected += first.step("produce", "from-first") + second.step("produce", "from-second")
            first_worker.close()
            expected += second.step("produce", "alone")
            assert finished(tmp_path) == sorted(expected)

            (tmp_path / "fixed").touch()
            second.dibs("dead", "replay", "dead", "--yes")
            second.dibs("resume", "held")
            second.dibs("resume", "--task", "invoice")
            second.dibs("limits", "set", "vendor", "--rate", "360000")
            assert second.step("results", "fanned", "stalled", "invoice", "next-hour") == [2, 1, None, None]
            assert "paused until" in second.dibs("job", "paused-key")

    expected += ["dead", "stalled", "fanned-second", "fanned-total", "invoice", "next-hour"]
    assert finished(tmp_path) == sorted(expected)
    assert first.step("results", "fanned", "stalled") == [2, 1]


@pytest.mark.parametrize("release", ["0.3.0", "847c5f5d", "0.4.0", "0.5.0", NEWEST])
def test_the_owner_upgrades_the_schema_under_busy_workers_of_another_role(postgres_world, tmp_path, release):
    def install(version):
        psql = [programs() / "psql", "-qX", "-v", "ON_ERROR_STOP=1", postgres_world.url]
        subprocess.run(psql, input=version.dibs("schema"), text=True, check=True)

    with postgres_world.node.role() as user, ThreadPoolExecutor() as pool:
        url = postgres_world.url_for(user=user)
        old, new = versions(url, tmp_path, release)
        install(old)
        with old.worker(APP) as old_worker, ExitStack() as later:
            busy = pool.submit(old.step, "produce_until", "upgraded")
            try:
                until(lambda: finished(tmp_path))
                if release != NEWEST:  # its schema may still be complete
                    with pytest.raises(BrokerError, match="dibs schema"), closing(Dibs(url)) as too_early:
                        too_early.task(name="one")(lambda key: 1).enqueue("too early")

                install(new)

                new_worker = later.enter_context(new.worker(APP))
                expected = new.step("produce", "new")
                until(lambda: finished(tmp_path, "new"))
            finally:
                (tmp_path / "upgraded").touch()
            expected += busy.result()
        install(old)  # as the migration of a rollback would
        with old.worker(APP):
            expected += old.step("produce", "rolled-back")

    assert finished(tmp_path) == sorted(expected)
    assert "ERROR" not in old_worker.log + new_worker.log
