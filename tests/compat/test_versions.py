"""Each released version and this one on the same broker: an upgrade, both side by side, and a rollback.

`make test-compat` runs the tests whose parameter `release` is the newest one, and `make test-older` the others. Both
install the released versions from the git history. A new feature adds its steps here.
"""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.compat.releases import BROKERS, PYTHONS
from tests.compat.versions import Version, finished, read_and_finish
from tests.support.waiting import until
from tests.support.workers import ROOT

RESULTS = [2026] * 80 + [None] * 10
#: The lines of a released interface that have changed. Each has its upgrade step on a version's page.
CHANGED = {"parameter dibs.Limit covers_children=None", "parameter dibs.Unique covers_children=None"}
#: The releases that store nothing new on these brokers.
REPEATS = {("847c5f5d", "sqlite"), ("847c5f5d", "rabbitmq")}
on_each_broker = pytest.mark.parametrize(
    ("release", "shared_world"),
    [
        (release, broker)
        for release, brokers in BROKERS.items()
        for broker in brokers
        if (release, broker) not in REPEATS
    ],
    indirect=["shared_world"],
)


@pytest.mark.parametrize("release", PYTHONS)
def test_the_list_of_the_interface_has_all_of_the_released_version(tmp_path, release):
    old = Version("old", tmp_path, {}, release)

    released = old.python("-m", "tests.interface").splitlines()

    assert "site-packages" in old.python("-c", "import dibs; print(dibs.__file__)")
    listed = (ROOT / "tests/interface.txt").read_text().splitlines()
    now_optional = {re.sub(r"=None\b", "", line) for line in listed}  # a required parameter may gain a default
    assert set(released) - {*listed, *now_optional, *CHANGED} == set()


@on_each_broker
def test_a_release_reads_and_finishes_what_this_version_stored(versions, tmp_path):
    read_and_finish(versions, tmp_path, "new", "old")


@on_each_broker
def test_both_versions_work_side_by_side_and_then_the_old_one_alone(versions, tmp_path):
    old, new = versions["old"], versions["new"]

    with old.worker(), new.worker(), ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda name: versions[name].step("produce", name), versions))
        until(lambda: len(finished(tmp_path)) >= 200)
        until(lambda: [len(json.loads(each.dibs("workers", "--json"))) for each in (old, new)] == [2, 2])
    pairs = {(worker, key.partition("-")[0]) for worker in versions for key in finished(tmp_path, worker)}
    with old.worker():
        results.append(old.step("produce", "alone"))
        until(lambda: len(finished(tmp_path)) >= 300)

    assert results == [RESULTS] * 3
    assert pairs == {(worker, producer) for worker in versions for producer in versions}
    assert finished(tmp_path) == sorted(f"{name}-{number}" for name in (*versions, "alone") for number in range(100))
