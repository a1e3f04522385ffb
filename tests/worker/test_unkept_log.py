"""A job's log says why lines are missing from it."""

import subprocess
import sys

SOURCE = """
def isolate(name):
    logging.getLogger(name).addHandler(logging.StreamHandler())
    logging.getLogger(name).propagate = False

isolate("audit")

@task
def work():
    isolate("late")
    for name in ("audit", "audit.cards", "late", "shop"):
        logging.getLogger(name).warning("text of %s", name)

@task
def chat():
    print("printed")
    logging.getLogger("shop").debug("below the level")
"""


def test_each_logger_that_does_not_propagate_is_named_once_and_its_lines_are_not_stored(project):
    project.write(SOURCE)
    jobs = [project.enqueue("work"), project.enqueue("work")]

    log = project.burst()

    for job in jobs:
        audit, late, shop = project.log_of(job)
        assert "logger 'audit' has propagate=False" in audit
        assert "logger 'late' has propagate=False" in late
        assert shop.endswith("text of shop")
    assert log.count("text of audit.cards") == 2


def test_dibs_job_explains_an_empty_log(project):
    project.write(SOURCE)
    job = project.enqueue("chat")
    project.burst()

    shown = subprocess.check_output(
        [sys.executable, "-m", "dibs", "job", job.id, "--url", f"sqlite:///{project.folder}/dibs.db"], text=True
    )

    assert "log: empty; only lines that reach the root logger are kept" in shown
