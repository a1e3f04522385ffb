"""A worker passes the jobs of a task that it lacks to the workers that have it."""

from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers.reconciling import find_standing
from dibs.model.keys import KEYS, Keys, to_header
from dibs.model.message import new_id, now_ms
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import Catalog, TaskEntry, pack_catalog
from dibs.worker.supervisor.features.rerouting import Rerouter
from tests.support.waiting import until

SOURCE = """
    app = dibs.Dibs(namespace=os.environ["SPACE"])

    @app.task(limit=dibs.Limit("any", running=1))
    def block():
        (HOME / "started").touch()
        while not (HOME / "open").exists():
            time.sleep(0.02)

    if "NEW" in os.environ:
        @app.task(limit=dibs.Limit("books", ordered=True))
        def book(): ...
"""


def test_a_job_reaches_the_new_worker_without_its_backoff(project, shared_world):
    project.write(SOURCE)
    env = {"DIBS_URL": shared_world.url, "SPACE": f"t{new_id()[-12:]}"}
    project.app.close()
    project.app = Dibs(shared_world.url, namespace=env["SPACE"])
    project.app.queue("default")
    with closing(project.app), project.worker(NEW="1", **env) as new:
        new.wait_ready()
        project.enqueue("block")
        until((project.folder / "started").exists)
        with project.worker(**env) as old:
            headers = {KEYS: to_header(Keys(limit="books", is_ordered=True))}
            job = project.enqueue("book", headers=headers, unknown_since=now_ms() - 600_000)
            until(lambda: "tried again" in old.log)
            assert "delay=0.0s" in old.log

            (project.folder / "open").touch()
            job.result(timeout=60)


def test_a_job_that_comes_back_waits_and_is_passed_on_again():
    rerouter = Rerouter()

    steps = [(rerouter.choose_delay("a", 60, now), rerouter.is_paused(now)) for now in (5, 5.25, 6.25)]

    assert steps == [(0, True), (1, False), (0, True)]


def test_a_job_that_no_worker_may_want_comes_back_ever_more_seldom():
    rerouter = Rerouter()

    delays = [rerouter.choose_delay("a", 60, now, is_sure=False) for now in (5, 5.25, 21.25)]

    assert delays == [0, 16, 0]


def test_thousands_of_jobs_cause_no_busy_loop_and_leave_time_for_other_jobs():
    rerouter, times = Rerouter(), [number / 100 for number in range(6000)]

    delays = [rerouter.choose_delay(str(now), 60, now) for now in times if not rerouter.is_paused(now)]

    assert len(delays) > 4000
    assert delays.count(0) < 75
    assert sum(0 < delay < 30 for delay in delays) < 400
    assert max(delays) == 60


@pytest.mark.parametrize(("queues", "shared"), [("bc", {"b"}), ("c", set())])
def test_only_the_queues_of_workers_with_the_task_count(queues, shared):
    def member(queues, **tasks):
        catalog = Catalog(tasks=tasks, queues=frozenset("abc"), is_complete=True)
        return Registration(started=1, queues=tuple(queues), catalog=pack_catalog(catalog))

    standing = find_standing(member("ab"), [member("a"), member(queues, new=TaskEntry(queue="b"))])

    assert standing.elsewhere == {"new": shared}
