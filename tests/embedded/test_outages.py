"""Entering `app.worker()` raises for a mistake, but not for a broker that is away."""

import pytest

from tests.support.proxy import Proxy
from tests.support.waiting import TIMEOUT


@pytest.mark.rabbitmq
def test_the_block_runs_during_an_outage_and_the_worker_starts_after_it(project, rabbit_node):
    with Proxy(rabbit_node.port) as proxy:
        proxy.refuse()
        project.env = {"DIBS_URL": proxy.url(), "NAMESPACE": "embedded-outage"}
        host = project.host("""
            with app.worker():
                print("serving")
                sys.stdin.read()
                supervisor_pid.enqueue().result()
        """)
        project.wait_for("serving")
        assert "embedded worker is not ready" in project.log

        proxy.accept()
        host.stdin.close()

        assert host.wait(2 * TIMEOUT) == 0


@pytest.mark.rabbitmq
def test_a_refused_login_is_raised(project, rabbit_node):
    project.env = {"DIBS_URL": f"amqp://guest:wrong@127.0.0.1:{rabbit_node.port}"}

    assert project.run("with app.worker(): print('serving')") == 1
    assert "dibs.errors.AccessRefused" in project.log


def test_a_file_that_is_not_a_database_is_raised(project):
    project.write("dibs.db", "text " * 1000)

    assert project.run("with app.worker(): print('serving')") == 1
    assert "dibs.errors.StoreUnusable" in project.log


def test_the_block_runs_while_the_disk_takes_no_writes(project):
    project.env = {"PYTHONDONTWRITEBYTECODE": "1"}  # the limit would leave truncated .pyc files

    code = project.run("""
        import pathlib, resource
        unlimited = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (4000, unlimited[1]))  # the log is smaller than a database page
        with app.worker():
            resource.setrlimit(resource.RLIMIT_FSIZE, unlimited)
            while "will restart" not in pathlib.Path("log").read_text():
                time.sleep(0.02)
    """)

    assert code == 0
