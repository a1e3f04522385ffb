"""The logger `dibs.outcomes` in a real worker."""

import signal

from tests.support.waiting import until

TASKS = """
@task
def fail():
    logging.warning("from the task")
    raise LookupError("no stock")

@task
def crash():
    os._exit(3)

@task
def fine():
    return 1
"""
FILE_AND_CONSOLE = """
file = logging.FileHandler(HOME / "app.log")
file.setFormatter(logging.Formatter("%(job)s %(levelname)s %(reason)s", defaults={"job": "-", "reason": "-"}))
logging.basicConfig(handlers=[file, logging.StreamHandler()])
dibs.worker.executor.logs.outcome_writer._TIMEOUT = 600  # or a busy machine lets a job crash before its confirmation
"""
BLOCKED = """
class Blocked(logging.Handler):
    def emit(self, record):
        while not (HOME / "go").exists():
            time.sleep(0.01)
        (HOME / "app.log").write_text(record.job)

logging.getLogger("dibs.outcomes").addHandler(Blocked())
"""


def records(project):
    lines = (project.folder / "app.log").read_text().splitlines()
    return sorted(line for line in lines if line.startswith("job-"))


def test_failures_crashes_and_expiry_reach_the_file_once_and_the_console_once(project):
    project.write(TASKS + FILE_AND_CONSOLE)
    failed = project.enqueue("fail")
    project.enqueue("fine", expires=1)
    project.enqueue("fine")
    project.enqueue("crash", crashes=1)

    log = project.burst()

    assert records(project) == [
        "job-1 ERROR failed",
        "job-2 ERROR expired",
        "job-4 ERROR crashed",
        "job-4 WARNING None",
    ]
    assert (log.count("job set aside"), log.count("job will be tried again")) == (3, 1)
    assert [line.split(maxsplit=3)[3] for line in project.log_of(failed)] == ["from the task"]


def test_the_next_worker_logs_a_job_that_has_killed_its_worker(project):
    project.write(FILE_AND_CONSOLE + "@task\ndef hold():\n    (HOME / 'started').touch()\n    time.sleep(600)\n")
    job = project.enqueue("hold", crashes=2, is_suspect=True)
    with project.worker() as worker:
        until((project.folder / "started").exists)
        worker.kill()

    with project.worker():
        until(lambda: records(project) and job.info().status == "dead")

    assert records(project) == ["job-1 ERROR crashed"]


def test_a_crash_during_the_shutdown_is_logged_by_a_last_executor(project):
    project.write(
        FILE_AND_CONSOLE
        + """
@task
async def crash():
    (HOME / "started").touch()
    while not (HOME / "go").exists():
        await asyncio.sleep(0.01)
    os._exit(3)
"""
    )
    project.enqueue("crash")

    with project.worker("--grace", "600") as worker:
        until((project.folder / "started").exists)
        worker.signal(signal.SIGTERM)
        until(lambda: "stopping" in worker.log)
        (project.folder / "go").touch()
        assert worker.wait(60) == 0

    assert records(project) == ["job-1 WARNING None"]


def test_a_blocked_handler_holds_neither_the_outcome_nor_the_next_job(project):
    project.write(TASKS + BLOCKED + "dibs.worker.executor.logs.outcome_writer._TIMEOUT = 0.05\n")
    failed, file = project.enqueue("fail"), project.folder / "app.log"

    with project.worker():
        until(lambda: failed.info().status == "dead")
        assert (project.call("fine"), file.exists()) == (1, False)
        (project.folder / "go").touch()
        until(lambda: file.exists() and file.read_text() == failed.id)


def test_handlers_for_loguru_find_a_caller_above_them(project):
    handlers = """
import sys, loguru

class Forward(logging.Handler):
    def __init__(self, depth):
        super().__init__()
        self.depth = depth

    def emit(self, record):
        sys._getframe(self.depth)
        loguru.logger.opt(depth=self.depth).log(record.levelname, record.getMessage())

loguru.logger.configure(handlers=[{"sink": HOME / "app.log"}])
logging.basicConfig(handlers=[Forward(6), Forward(8)])
"""
    project.write(TASKS + handlers)
    project.enqueue("fail")

    log = project.burst()

    assert "Logging error" not in log
    assert (project.folder / "app.log").read_text().count("error=LookupError: no stock") == 2
