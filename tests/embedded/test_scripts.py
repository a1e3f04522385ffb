"""`app.worker()` in plain programs: how it finds the app, starts, fails and stops."""

import os
import signal
from datetime import timedelta

import pytest

from dibs import AppNotFound, BadOption, Dibs
from tests.embedded.conftest import JOBS
from tests.support.waiting import TIMEOUT, until

RUN_ONE = """
    with app.worker():
        print("ran", supervisor_pid.enqueue().result())
"""
HOLD = """
    with app.worker(grace=600):
        hold.using(id="held").enqueue()
        sys.stdin.read()
"""
app = Dibs()


@pytest.mark.parametrize(
    ("file", "command"),
    [("bin/my-script.py", "bin/my-script.py"), ("shop/run.py", "shop/run.py"), ("shop/__main__.py", "-mshop")],
)
def test_a_script_runs_its_own_tasks(project, file, command):
    project.write("shop/__init__.py", "")
    project.write(file, JOBS, f"if __name__ == '__main__':{RUN_ONE}")

    assert project.start("-Werror", command).wait(TIMEOUT) == 0

    (pid,) = project.supervisors
    assert f"ran {pid}" in project.log
    assert "Warning" not in project.log
    assert not project.has_worker()


def test_the_worker_has_the_modules_path_and_url_of_the_host_and_leaves_its_signals_alone(project):
    project.write("lib/mail.py", "from jobs import *\n@app.task\ndef send(): return os.environ['HOOK']")
    project.write("lib/hooks.py", "from jobs import *\n@app.on_start\ndef start(): os.environ['HOOK'] = 'ran'")

    code = project.run("""
        sys.path.append("lib")
        import hooks, mail
        app.use("sqlite:///other.db")
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        before = list(map(signal.getsignal, signal.valid_signals()))
        with app.worker(slots=3, queues=["default"]):
            assert mail.send.enqueue().result() == "ran"
            assert list(map(signal.getsignal, signal.valid_signals())) == before
    """)

    assert code == 0
    assert "slots=3" in project.log
    assert "stopping" in project.log


@pytest.mark.parametrize(
    ("code", "error", "text"),
    [
        (RUN_ONE, "AppNotFound", 'Move it under `if __name__ == "__main__":`'),
        (f"if __name__ != '__main__': import absent\nelse:{RUN_ONE}", "AppNotFound", "No module named 'absent'"),
        (f"if __name__ == '__main__':\n    @app.task\n    def late(): ...{RUN_ONE}", "UnknownTask", "script.late"),
        (f"if __name__ == '__main__':\n    app.on_stop(os.getpid){RUN_ONE}", "UsageError", "the hook getpid"),
        (f"if __name__ == '__main__':\n    app.use('memory://'){RUN_ONE}", "BadURL", "app.drain()"),
    ],
    ids=["no-guard", "import-error", "hidden-task", "hidden-hook", "memory"],
)
def test_a_failed_start_is_raised_in_the_host(project, code, error, text):
    project.write("script.py", JOBS, code)

    assert project.start("script.py").wait(TIMEOUT) == 1
    assert text in project.log.partition(f"dibs.errors.{error}: ")[2]


@pytest.mark.parametrize(
    "option", [{"slots": 0}, {"queues": "mail"}, {"grace": timedelta(1)}, {"processes": len}, {"log": "xml"}], ids=min
)
def test_an_invalid_option_is_named(option):
    with pytest.raises(BadOption, match=min(option)), app.worker(**option):
        pass


def test_modules_are_imported_in_the_order_of_the_host(project):
    project.write("web.py", "name = 'shop'", "from mail import send")
    project.write("mail.py", "from jobs import app\nfrom web import name\n@app.task\ndef send(): return name")

    assert project.run("import web\nwith app.worker(): assert web.send.enqueue().result() == 'shop'") == 0


def test_modules_that_only_declare_a_schedule_or_add_tracing_are_imported(project):
    start = "from jobs import *\nimport dibs.otel\nprint('imported', __name__, flush=True)"
    project.write("plan.py", start, "app.schedules.declare('pid', dibs.Every(days=1), supervisor_pid.prepare())")
    project.write("tracing.py", start, "dibs.otel.instrument(app)")

    assert project.run("import plan, tracing\nwith app.worker(): pass") == 0
    assert (project.log.count("imported plan"), project.log.count("imported tracing")) == (2, 2)


def test_an_app_that_no_module_holds_is_refused():
    with pytest.raises(AppNotFound, match="top level"), Dibs().worker():
        pass


@pytest.mark.parametrize(
    ("command", "workers"),
    [("web.py", 1), ("-m dibs worker jobs:app -p 1 --burst", 1), ("-m dibs enqueue jobs:app.hold", 0)],
)
def test_a_module_that_starts_a_worker_starts_none_when_dibs_imports_it(project, command, workers):
    project.write("web.py", "import jobs")
    project.write("jobs.py", JOBS, "app.worker().__enter__()")

    assert project.start(*command.split()).wait(TIMEOUT) == 0
    until(lambda: len(project.supervisors) == workers)


def test_a_running_job_finishes_even_if_systemd_has_signalled_the_worker_too(project):
    host = project.host(HOLD + "        print('leaving')\n    assert app.job('held').status() == 'done'")
    project.wait_for("holding")
    os.kill(project.supervisors[0], signal.SIGTERM)
    project.wait_for("stopping")

    host.stdin.close()
    project.wait_for("leaving")
    project.write("release", "")

    assert host.wait(TIMEOUT) == 0


def test_a_second_ctrl_c_ends_the_grace_period(project):
    host = project.host(HOLD)
    project.wait_for("holding")

    os.killpg(host.pid, signal.SIGINT)
    project.wait_for("stopping")
    assert project.has_worker()
    until(lambda: host.send_signal(signal.SIGINT) or not project.has_worker())

    assert "jobs=held" in project.log


def test_the_job_of_a_killed_host_runs_again_at_no_cost(shared_world, project):
    project.env = {"DIBS_URL": shared_world.url, "NAMESPACE": getattr(shared_world, "namespace", "")}
    host = project.host("""
        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)
        with app.worker(grace=600):
            if os.fork():  # the child keeps the socket open
                hold.enqueue()
            sys.stdin.read()
    """)
    project.wait_for("holding")

    host.kill()
    until(lambda: not project.has_worker())
    project.host("with app.worker(): sys.stdin.read()")
    project.wait_for("holding", 2)

    assert project.log.count("holding attempt=1") == 2


def test_a_killed_supervisor_is_restarted(project):
    code = project.run("""
        with app.worker():
            os.kill(supervisor_pid.enqueue().result(), signal.SIGKILL)
            supervisor_pid.enqueue().result()
    """)

    assert (code, len(project.supervisors)) == (0, 2)
    assert "will restart" in project.log


def test_the_worker_outlives_the_thread_that_started_it_and_a_fork_that_leaves_the_block(project):
    code = project.run("""
        import contextlib, threading, warnings
        warnings.simplefilter("ignore", DeprecationWarning)
        with contextlib.ExitStack() as stack:
            thread = threading.Thread(target=stack.enter_context, args=[app.worker()])
            thread.start()
            thread.join()
            os.waitpid(os.fork() or sys.exit(), 0)
            supervisor_pid.enqueue().result()
    """)

    assert (code, len(project.supervisors)) == (0, 1)


def test_a_slow_start_does_not_block_the_loop_and_can_be_cancelled(project):
    project.write("jobs.py", JOBS, "@app.on_start\ndef hang(): os.mkdir('starting'); time.sleep(600)")

    code = project.run("""
        async def main():
            start = asyncio.create_task(app.worker().__aenter__())
            while not os.path.exists("starting"):
                await asyncio.sleep(0.02)
            start.cancel()

        asyncio.run(main())
        try:
            os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            print("no child is left")
    """)

    assert code == 0
    assert "no child is left" in project.log


UWSGI = """
    import types
    sys.modules["uwsgi"] = types.ModuleType("uwsgi")
    sys.executable = "/usr/bin/uwsgi"
"""


def test_under_uwsgi_the_worker_uses_the_python_of_the_environment(project):
    assert project.run(UWSGI + RUN_ONE) == 0
    assert f"ran {project.supervisors[0]}" in project.log


def test_under_uwsgi_a_missing_python_is_named(project):
    assert project.run(UWSGI + "    sys.prefix = sys.exec_prefix = os.getcwd()" + RUN_ONE) == 1
    assert "Set sys.executable" in project.log.partition("dibs.errors.UsageError: ")[2]


@pytest.mark.parametrize(("handled", "waits"), [("SIGHUP", False), ("SIGINT", True)], ids=["reload", "stop"])
def test_under_uwsgi_only_a_stop_waits_for_the_job(project, handled, waits):
    idle = f"""
    vars(sys.modules["uwsgi"]).update(
        opt={{}}, masterpid=os.getppid, worker_id=lambda: 1, workers=lambda: [{{"status": "idle"}}]
    )
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.{handled}])
    """
    host = project.host(f"{UWSGI}{idle}{HOLD}    print('left')")
    project.wait_for("holding")

    host.stdin.close()
    project.wait_for("stopping;" if waits else "left")
    project.write("release", "")

    assert host.wait(TIMEOUT) == 0
    assert not (waits and project.has_worker())
    assert project.log.count("holding") == 1
