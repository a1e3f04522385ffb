"""A worker that cannot replace its last executor says so."""

import http.client
import os
import re
import signal
from contextlib import closing

from tests.support.waiting import until


def readiness(port):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/readyz")
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_a_worker_without_an_executor_is_not_ready_and_exits(project):
    project.write("""
        while (HOME / "hang").exists():
            time.sleep(0.01)
        assert not (HOME / "broken").exists()
        app.queue("default")
    """)
    (project.folder / "sitecustomize.py").write_text(
        "import dibs.worker.supervisor.backoff as pause; pause._BACKOFF = pause.Backoff(first=0.01, jitter=False)"
    )

    with project.worker("--metrics", "127.0.0.1:0", PYTHONPATH=str(project.folder)) as worker:
        port = int(re.search(r"127\.0\.0\.1:(\d+)", worker.wait_ready().log)[1])
        assert readiness(port)[0] == 200
        (project.folder / "hang").touch()
        for pid in (*worker.templates, worker.executors[0]):
            os.kill(pid, signal.SIGKILL)
        until(lambda: readiness(port) == (503, "no executor is ready\n"))
        (project.folder / "hang").rename(project.folder / "broken")

        assert worker.wait(60) == 2
    assert "No executor is left for jobs:app" in worker.log
    assert "the others continue" not in worker.log
