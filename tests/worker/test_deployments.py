"""Real workers apply changed options to the jobs that wait."""

import signal
from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, Limit, Unique
from dibs.model.message import now_ms
from tests.support.waiting import until
from tests.worker.conftest import MODES

DAILY = Limit("daily", rate=1, per=86_400)
BOOKS = Limit("books", ordered=True)
UPDATED = "waiting jobs updated"
SOURCE = """
    LIMITS = {"daily": dibs.Limit("daily", rate=1, per=86_400), "books": dibs.Limit("books", ordered=True)}

    def book(number: int, padding: str = ""):
        with open(HOME / "booked", "a") as file:
            print(number, file=file)

    def register(name="book"):
        return app.task(name=name, limit=LIMITS.get(os.environ.get("LIMIT")), unique=os.environ.get("UNIQUE"))(book)

    if "LATE" in os.environ:
        app = dibs.Dibs(find_task=register)
    else:
        register()

    @app.task
    def block():
        time.sleep(3600)
"""


def enqueue(project, numbers, limit=None, padding=""):
    """Enqueue as a producer whose task has this limit."""
    with closing(Dibs(project.app.url)) as app:

        @app.task(name="book", limit=limit)
        def book(number: int, padding: str = ""): ...

        return [project.app.job(job.id) for job in app.enqueue_many(book.prepare(n, padding) for n in numbers)]


def booked(project):
    path = project.folder / "booked"
    return [int(line) for line in path.read_text().split()] if path.exists() else []


def waiting(project):
    return {info.name: info.waiting for info in project.app.broker.gate.report().limits if info.waiting}


def test_a_worker_declares_the_costs_of_a_task_that_it_loads_late(project):
    project.write("""
        def load(name):
            return app.task(name=name, limit=dibs.Limit("tokens", rate=500).cost("size"))(lambda size: size)

        app = dibs.Dibs(find_task=load)
        app.queue("default")
    """)

    with project.worker() as worker:
        assert project.call("summarize", 5) == 5

        until(
            lambda: [each for each in project.app.broker.gate.report().limits if each.is_declared and each.has_costs]
        )
    assert "older than" not in worker.log


@pytest.mark.parametrize("env", [{}, {"LATE": "1"}], ids=["registered", "find_task"])
def test_a_burst_worker_frees_the_jobs_of_a_removed_rate(project, env):
    project.write(SOURCE)
    enqueue(project, range(4), DAILY)
    with project.worker(LIMIT="daily", **env) as old:
        until(lambda: booked(project))
        old.signal(signal.SIGTERM)
        assert old.wait() == 0

    log = project.burst(**env)

    assert set(booked(project)) == {0, 1, 2, 3}
    assert UPDATED in log


def test_a_job_that_enqueues_its_successor_is_not_logged_as_a_deployment(project):
    project.write("""
        @app.task(unique=dibs.Unique(while_running="skip"))
        def poll():
            return poll.using(delay=3600).enqueue().id
    """)
    job = project.app.task(name="jobs.poll", unique=Unique(while_running="skip"))(lambda: None).enqueue()

    log = project.burst() + project.burst()

    assert project.app.job(job.result(0)).status() == "delayed"
    assert UPDATED not in log


def test_a_new_order_includes_the_jobs_from_before(project):
    project.write(SOURCE, "threads")
    enqueue(project, range(10))
    enqueue(project, [10, 11], BOOKS)

    project.burst(LIMIT="books")

    assert booked(project) == list(range(12))


@pytest.mark.parametrize("mode", MODES)
def test_jobs_follow_a_canary_and_its_rollback_while_every_slot_is_busy(project, mode):
    project.write(SOURCE, mode)
    blockers = [project.enqueue("block") for _ in range(3 if MODES[mode][1] else 1)]
    with project.worker(LIMIT="daily") as old:
        until(lambda: all(job.status() == "running" for job in blockers))
        project.app.broker.pause("default")
        enqueue(project, range(3), DAILY, padding="x" * 100_000)

        with project.worker(LIMIT="books") as canary:
            until(lambda: waiting(project) == {"books": 3})
            assert UPDATED not in old.log
            canary.signal(signal.SIGTERM)
            assert canary.wait() == 0

        until(lambda: waiting(project) == {"daily": 3})


def test_the_jobs_of_an_unknown_task_share_one_period(project):
    project.write(SOURCE)
    two_hours_ago = now_ms() - 7_200_000
    jobs = [project.enqueue("gone", enqueued=two_hours_ago, unknown_since=since) for since in (two_hours_ago, None)]

    project.burst("--max-jobs", "1")

    assert [job.info().reason for job in jobs] == ["unknown-task"] * 2


@pytest.mark.parametrize("restarts", [False, True], ids=["producers-first", "old-worker-restarts"])
def test_old_code_merges_no_jobs_of_newer_code(project, restarts):
    project.write(SOURCE)
    project.app.broker.pause("default")
    old = {"LIMIT": "daily", "UNIQUE": "padding"}
    with project.worker(**({"LIMIT": "books"} if restarts else old)) as first, ExitStack() as stack:
        first.wait_ready()
        enqueue(project, range(3), BOOKS)

        if restarts:
            stack.enter_context(project.worker(**old))

        until(lambda: "books" not in waiting(project))
        assert waiting(project) == {"daily": 3}
