"""What one job changes in its process does not silently break later jobs."""

import pytest

from dibs import JobFailed
from tests.support.waiting import until
from tests.worker.conftest import MODES

SOURCE = """
import io, logging.config, pickle, tempfile
from os import chdir

log = logging.getLogger("shop")

@task
def do(code):
    exec(code)

@task
def look(word):
    print("printed", word)
    log.info("logged %s", word)
    umask = os.umask(0)
    os.umask(umask)
    mask = sorted(signal.pthread_sigmask(signal.SIG_BLOCK, []))
    return os.getcwd(), umask, mask, signal.getitimer(signal.ITIMER_REAL), subprocess.call("false")

@app.task(retries=0, timeout=0.05)
def slow():
    while True:
        time.sleep(0.01)
"""
CHANGES = [
    "with tempfile.TemporaryDirectory() as folder: chdir(folder)",
    "pickle.loads(pickle.dumps(os.chdir))(path='/')",
    "t = threading.Thread(target=os.chdir, args=['/']); t.start(); t.join()",
    "os.umask(0o777)",
    "signal.alarm(1000)",
    "signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())",
    "sys.stdout = io.StringIO()",
    "sys.stdout = None",
    "sys.stdout.close(); sys.stderr.close()",
    "sys.stdout = io.TextIOWrapper(sys.stdout.buffer)",
    "sys.stdout = io.TextIOWrapper(sys.stdout.detach())",
    "sys.stdout = os.fdopen(1, 'w')",
    "with open(os.devnull, 'w') as sys.stdout: pass",
    "os.dup2(os.open(os.devnull, os.O_WRONLY), 1)",
    "logging.disable()",
    "logging.getLogger().handlers.clear()",
    "logging.config.dictConfig({'version': 1})",
    "log.disabled = False; logging.basicConfig(force=True, level=logging.ERROR)",
]


@pytest.mark.parametrize("mode", MODES)
def test_the_next_job_starts_in_the_same_state(project, mode):
    project.write(SOURCE, mode)

    with project.worker() as worker:
        first = project.call("look", "first")
        for change in CHANGES:
            project.call("do", change)
            job = project.enqueue("look", change)

            assert job.result(timeout=60) == first, change
            assert f"printed {change}\n" in worker.log
            assert f"logged {change}\n" in worker.log
            assert project.log_of(job)[-1].endswith(f"logged {change}")

    assert worker.log.count("state=working directory task=jobs.do") == 1


def test_signal_handlers_and_the_event_loop_are_restored_and_variables_are_reported(project):
    project.write(SOURCE)

    with project.worker() as worker:
        project.call("do", "signal.signal(signal.SIGURG, print); signal.signal(signal.SIGCHLD, signal.SIG_IGN)")
        project.call(
            "do", "os.environ['TOKEN'] = 'hunter2'; sys.setrecursionlimit(900); asyncio.run(asyncio.sleep(0))"
        )

        project.call("do", "assert os.environ['TOKEN'] and subprocess.call('false') == 1")
        with pytest.raises(JobFailed, match="JobTimeout"):
            project.call("slow")

    assert "stays changed for later jobs state=environment variable TOKEN task=jobs.do" in worker.log
    assert "state=recursion limit" in worker.log
    assert "hunter2" not in worker.log


def test_state_is_not_restored_under_a_job_that_still_uses_it(project):
    project.write(
        """
        import contextlib, io

        @task
        async def long():
            os.chdir("/")
            with contextlib.redirect_stdout(io.StringIO()) as output:
                (HOME / "started").touch()
                while not (HOME / "go").exists():
                    await asyncio.sleep(0.01)
                print(os.getcwd())
            return output.getvalue()

        @task
        async def where():
            return os.getcwd()
        """,
        "loop",
    )
    job = project.enqueue("long")

    with project.worker() as worker:
        until((project.folder / "started").exists)
        project.call("idle")
        (project.folder / "go").touch()

        assert job.result(timeout=60) == "/\n"
        assert project.call("where") == str(project.folder)
    assert "run this task with -c 1 state=working directory task=jobs.long" in worker.log


@pytest.mark.parametrize("env", [{}, {"DIBS_URL": "sqlite:///dibs.db"}], ids=["default", "relative"])
def test_all_processes_of_a_worker_use_one_database(project, env):
    project.write("""
        if (HOME / "scratch").exists():
            os.chdir(HOME / "scratch")

        @task
        def unpack(name):
            (HOME / "scratch").mkdir(exist_ok=True)
            os.chdir(HOME / "scratch")
            index.using(id=name).enqueue()
            if name == "first":
                code = f"import sys; sys.path.append('{HOME}'); import jobs; jobs.index.using(id='child').enqueue()"
                subprocess.run([sys.executable, "-c", code], check=True)
            return os.getpid()

        @task
        def index():
            return "indexed"
    """)

    with project.worker("--max-jobs", "3", **env) as worker:
        executor = project.call("unpack", "first")
        assert list((project.folder / "scratch").iterdir()) == []
        until(lambda: executor not in worker.executors)
        project.call("unpack", "second")

        assert {project.app.job(name).result(timeout=60) for name in ("first", "child", "second")} == {"indexed"}


def test_a_worker_runs_in_a_directory_that_it_cannot_enter_and_with_the_apps_own_stdout(project):
    project.write(
        SOURCE
        + """
@app.on_start
def lock_out():
    sys.stdout = io.TextIOWrapper(sys.stdout.buffer)
    os.mkdir("closed")
    os.chdir("closed")
    os.chmod(".", 0)
    if os.geteuid() == 0:
        os.seteuid(65534)
"""
    )

    with project.worker() as worker:
        project.call("do", "os.chdir('/'); print('moved')")

        assert "moved\n" in worker.log
        assert "stays changed for later jobs state=working directory" in worker.log
    (project.folder / "closed").chmod(0o700)
