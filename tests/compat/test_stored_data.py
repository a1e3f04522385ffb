"""Each release stores all that it could, and this version reads and finishes it. `features/` has the program."""

import json
from types import SimpleNamespace

import pytest

from tests.compat import tables
from tests.compat.releases import BROKERS, NEWEST, releases_from
from tests.compat.versions import Version
from tests.support.rabbitmq.checkpoint_queues import find_queues, peek
from tests.support.secret_keys import OLD
from tests.support.waiting import until

PROGRAM = "tests.compat.program"
APP = f"{PROGRAM}:app"
#: The program must fill every other table. Workers keep rows in the first two only for moments, and move those of
#: the second into the third. `test_interrupted.py` fills the last two.
MAY_BE_EMPTY = {"dibs_holds", "dibs_new_sums", "dibs_task_sums", "dibs_moved", "dibs_cancel_backlog"}
#: Makes the statistics and a finished flow three days old.
AGEING = (
    "UPDATE dibs_minutes SET minute = minute - 3 * 86400000",
    "UPDATE dibs_flows SET changed = changed - 3 * 86400000 WHERE flow = 'history-flow'",
)
USE_ONCE = "import dibs; app = dibs.Dibs(); app.task(name='earlier')(lambda: None).enqueue(); app.drain()"


@pytest.mark.parametrize(
    ("release", "shared_world"),
    [(release, broker) for release, brokers in BROKERS.items() for broker in brokers],
    indirect=["shared_world"],
)
def test_this_version_reads_and_finishes_what_a_release_stored(release, shared_world, tmp_path):
    upgrade = Upgrade(release, shared_world, tmp_path, getattr(shared_world, "namespace", "shop"))

    upgrade.store()

    upgrade.compare_reports()
    upgrade.finish()


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_this_version_finishes_the_jobs_of_a_store_that_each_release_has_extended(shared_world, tmp_path):
    for release in BROKERS:
        if shared_world.name in BROKERS[release]:
            Version(release, tmp_path, {"DIBS_URL": shared_world.url}).python("-c", USE_ONCE)
    upgrade = Upgrade(NEWEST, shared_world, tmp_path, "")

    upgrade.store()

    upgrade.compare_reports()
    upgrade.finish()


class Upgrade:
    def __init__(self, release, world, folder, namespace):
        self._release, self._world = release, world
        variables = {"DIBS_URL": world.url, "DIBS_APP": APP, "DIBS_SECRET_KEYS": OLD, "DIBS_RELEASE": "v1"}
        variables |= {"DIBS_TEST_RELEASE": release, "DIBS_TEST_BROKER": world.name}
        variables |= {"DIBS_TEST_NAMESPACE": namespace, "DIBS_TEST_FOLDER": str(folder)}
        self._old = Version(release, folder, variables | {"DIBS_TEST_VERSION": "old"})
        self._reader = Version(None, folder, variables | {"DIBS_TEST_VERSION": "old"})
        self._new = Version(None, folder, variables | {"DIBS_TEST_VERSION": "new"})

    def store(self):
        """The first worker stops in order. So no job that it has finished can run again, even on RabbitMQ."""
        old, world = self._old, self._world
        old.dibs("worker", APP, "-p", "1", "--burst")  # other commands create no store
        old.dibs("pause", "held")
        with old.worker(APP, "-c", "4"):
            old.python("-m", PROGRAM, "store")
        if world.name != "rabbitmq" and self._release in releases_from("0.3.0"):
            for statement in AGEING:
                tables.sql(world, statement)
        with old.start(APP, "-c", "16") as killed:
            killed.wait_ready()
            old.python("-m", PROGRAM, "start_long_runs")
            self._wait_for_the_background_work()
            killed.kill()
        old.python("-m", PROGRAM, "store_without_worker")
        assert world.name == "rabbitmq" or tables.find_empty(world) <= MAY_BE_EMPTY

    def compare_reports(self):
        stored = json.loads(self._old.python("-m", PROGRAM, "report"))
        if self._world.name == "postgres":
            self._reader.dibs("migrate")
        read = json.loads(self._reader.python("-m", PROGRAM, "report"))
        for part in stored:
            assert with_the_fields_of(stored[part], read[part]) == stored[part], part

    def finish(self):
        self._new.python("-m", PROGRAM, "meet")
        with self._new.worker(APP, "-c", "1") as worker:
            self._new.python("-m", PROGRAM, "finish")
        assert [line for line in worker.log.splitlines() if " ERROR " in line and "job set aside" not in line] == []

    def _wait_for_the_background_work(self):
        """Wait until the worker has merged the old statistics and flows, or on RabbitMQ stored the checkpoint."""
        world = self._world
        if world.name != "rabbitmq":
            until(lambda: tables.find_empty(world).isdisjoint({"dibs_hours", "dibs_pictures"}))
        elif self._release in releases_from("0.4.0"):
            stage = SimpleNamespace(world=world, namespace=world.namespace)
            until(lambda: any(peek(stage, queue) for queue in find_queues(stage, world._node)))


def with_the_fields_of(model, value):
    """Return JSON without the fields that later versions have added. Advice may change, so the model's stays."""
    if isinstance(model, dict) and isinstance(value, dict):
        value = value | {"mend": model.get("mend")}
        return {name: with_the_fields_of(model[name], value[name]) for name in model if name in value}
    if isinstance(model, list) and isinstance(value, list) and len(model) == len(value):
        return list(map(with_the_fields_of, model, value))
    return value
