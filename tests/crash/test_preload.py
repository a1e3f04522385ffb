"""`--preload`: executors that a template forks. `DIBS_TEST_PRELOAD=1` runs the other crash tests that way too."""

import os
import signal

import pytest

from dibs import BadOption
from dibs.worker import options
from tests.crash.conftest import Stage
from tests.support.preloading import Shop
from tests.support.waiting import until
from tests.support.workers import is_alive

on_sqlite = pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)


def test_the_app_is_imported_once_and_executors_share_no_seed_or_id(tmp_path):
    shop = Shop(
        tmp_path,
        """
        import numpy, random
        from dibs.model.message import new_id

        numpy.random.random()
        new_id()
        print("unfinished line", end="")

        def look():
            return f"{random.random()} {numpy.random.random()} {new_id()[-12:]}"
        """,
    )
    shop.enqueue(4)

    with shop.worker("--preload", "-p", "2", "--max-jobs", "1", "--burst") as worker:
        assert worker.wait(120) == 0

    (imported,), jobs = shop.events("import"), shop.events("job")
    pids = {job.pid for job in jobs}
    assert len(pids - {imported.pid, worker.pid}) == 4
    assert len({word for job in jobs for word in job.key.split()}) == 12
    for kind in ("on_start", "on_stop"):
        assert pids <= {event.pid for event in shop.events(kind)} - {imported.pid}
    assert not is_alive(imported.pid)
    assert worker.log.count("unfinished line") == 1
    assert "WARNING" not in worker.log


def test_an_executor_ends_its_threads_exit_functions_and_files(tmp_path):
    shop = Shop(
        tmp_path,
        """
        import atexit, threading

        files = [open("early", "a")]
        files[0].write("import ")
        atexit.register(lambda: [file.write("atexit") for file in files])

        def finish():
            threading.main_thread().join()
            files[1].write("thread ")

        @app.on_start
        def begin():
            files.append(open("late", "a"))
            threading.Thread(target=finish).start()
        """,
    )

    with shop.worker("--preload", "-p", "1", "--burst") as worker:
        assert worker.wait(120) == 0

    assert (tmp_path / "early").read_text() == "import atexit"
    assert (tmp_path / "late").read_text() == "thread atexit"


def test_executors_inherit_no_connection_of_dibs_or_django(shared_world, tmp_path):
    shop = Shop(
        tmp_path,
        """
        import django.conf, django.db
        from dibs.system.processes import open_paths

        before = set(open_paths())
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}
        django.conf.settings.configure(DATABASES={"default": database})
        django.db.connection.ensure_connection()
        app.control.queues()
        note("open", " ".join(path for path in set(open_paths()) - before if "socket:" in path or ".db" in path))
        app.on_start(lambda: note("inherited", " ".join(open_paths())))
        """,
        shared_world.url,
    )
    shop.enqueue()

    with shop.worker("--preload", "-p", "1") as worker:
        shop.wait_for("job", 1)

    opened = set(shop.events("open")[0].key.split())
    assert len(opened) >= 2  # Django's database and the broker
    assert opened.isdisjoint(shop.events("inherited")[0].key.split())
    assert "the import left" not in worker.log


@pytest.mark.parametrize("warnings", ["default", "error"])
def test_threads_of_the_import_are_named(tmp_path, monkeypatch, warnings):
    monkeypatch.setenv("PYTHONWARNINGS", f"{warnings}::DeprecationWarning")  # Python warns of a fork beside threads
    shop = Shop(
        tmp_path,
        """
        import threading

        threading.Thread(target=threading.Event().wait, name="poller").start()
        """,
    )

    with shop.worker("--preload", "-p", "2", "--burst") as worker:
        assert worker.wait(120) == 0

    assert worker.log.count("start them in on_start threads=poller\n") == 1
    assert "could not start" not in worker.log


@on_sqlite
def test_a_job_outlives_the_template_and_runs_again_after_its_executor_is_killed(stage: Stage):
    worker = stage.worker("--preload", "-p", "1")
    job = stage.enqueue_gated("a")
    (start,) = stage.wait_for("start", 1)
    (template,) = worker.templates

    os.kill(template, signal.SIGKILL)
    until(lambda: "template died" in worker.log)
    assert worker.executors == [start.pid]
    assert is_alive(start.pid)
    os.kill(start.pid, signal.SIGKILL)
    stage.wait_for("start", 2)
    stage.open_gate()

    assert len(stage.wait_for_status(job, "done").runs) == 2
    assert f"executor died pid={start.pid} cause=signal 9 (SIGKILL), peak memory" in worker.log
    assert len(set(worker.templates) - {template}) == 1


@on_sqlite
def test_the_template_the_executors_and_their_programs_die_with_the_supervisor(stage: Stage):
    worker = stage.worker("--preload", "-p", "1")
    stage.enqueue("spawn", "a")
    (program,) = stage.wait_for("child", 1)
    (executor,) = worker.executors

    worker.kill()

    until(lambda: not is_alive(program.pid))
    assert not is_alive(executor)


@on_sqlite
def test_a_stop_signal_to_all_processes_lets_the_job_finish(stage: Stage):
    worker = stage.worker("--preload", "-p", "1")
    job = stage.enqueue_gated("a")
    stage.wait_for("start", 1)

    for pid in (*worker.templates, *worker.executors, worker.pid):
        os.kill(pid, signal.SIGTERM)
    until(lambda: "stopping" in worker.log)
    stage.open_gate()

    assert worker.wait(120) == 0
    assert [run.outcome for run in stage.job(job).runs] == ["done"]
    assert "died" not in worker.log


def test_only_a_new_template_reads_changed_code_and_waits_out_an_error(tmp_path):
    shop = Shop(tmp_path)
    with shop.worker("--preload", "-p", "2", "--max-jobs", "1") as worker:
        worker.wait_ready()
        shop.write("raise ValueError('half deployed')")
        shop.enqueue(3)
        assert [job.key for job in shop.wait_for("job", 3)] == ["old"] * 3
        shop.wait_for("on_start", 5)

        os.kill(*worker.templates, signal.SIGKILL)
        shop.enqueue()
        until(lambda: "ValueError: half deployed" in worker.log)
        shop.write("look = lambda: 'new'")
        shop.wait_for("on_start", 6)
        shop.enqueue(2)

        assert sorted(job.key for job in shop.wait_for("job", 6)[3:]) == ["new", "old", "old"]


def test_reload_restarts_the_template(tmp_path):
    shop = Shop(tmp_path)
    with shop.worker("--preload", "-p", "1", "--reload") as worker:
        (template,) = worker.wait_ready().templates

        shop.write("look = lambda: 'new'")
        until(lambda: worker.log.count("worker ready") == 2)
        shop.enqueue()

        assert shop.wait_for("job", 1)[0].key == "new"
        assert not is_alive(template)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("1 / 0", "ZeroDivisionError: "),
        ("os._exit(3)", "The template died while it imported shop:app: exit status 3"),
    ],
)
def test_a_failed_import_is_reported_once(tmp_path, source, message):
    with Shop(tmp_path, source).worker("--preload") as worker:
        assert worker.wait(120) == 2

    assert worker.log.count(message) == 1


def test_preload_is_refused_on_other_systems(monkeypatch):
    monkeypatch.setattr(options, "CAN_ADOPT", False)

    with pytest.raises(BadOption, match="--preload works only on Linux"):
        options.WorkerOptions(app="shop:app", preloads=True)


def test_without_preload_the_first_executor_works_while_the_others_import(tmp_path):
    shop = Shop(
        tmp_path,
        """
        import time

        note("siblings", len(open(f"/proc/{os.getppid()}/task/{os.getppid()}/children").read().split()))
        while os.path.exists("first"):
            time.sleep(0.1)
        open("first", "w").close()
        """,
    )
    shop.enqueue()
    cpus = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {max(cpus)})  # the worker inherits it
    try:
        worker = shop.worker("-p", "2")
    finally:
        os.sched_setaffinity(0, cpus)

    with worker:
        shop.wait_for("job", 1)

        assert [event.key for event in shop.wait_for("siblings", 2)] == ["1", "2"]
        assert len(shop.events("on_start")) == 1
