"""The recipes of the manual under real web servers."""

import os
import re
import signal
import socket
from contextlib import closing

import httpx
import pytest

from dibs import Dibs
from tests.embedded.conftest import JOBS
from tests.support.waiting import TIMEOUT, job, until
from tests.support.workers import ROOT, is_alive

PAGE = (ROOT / "docs/web/embedded-worker.md").read_text()
FILES = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", PAGE, re.DOTALL))
VIEW = "@{}.get('/')\ndef index(): return [greet.enqueue('Ada').result()]"


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def serve(project, listener, command):
    return project.start("-m", *command.format(listener.fileno()).split(), pass_fds=[listener.fileno()])


def get(listener):
    return httpx.get(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=TIMEOUT, trust_env=False).json()


def test_uvicorn_reloads_the_worker_with_the_code(project, listener):
    project.write("web.py", FILES["web.py"], VIEW.format("api"))
    server = serve(project, listener, "uvicorn web:api --fd {} --reload")
    assert get(listener) == ["Hello, Ada"]

    project.write("new", FILES["web.py"].replace("Hello", "Welcome"), VIEW.format("api"))
    file = (project.directory / "new").replace(project.directory / "web.py")
    until(lambda: "Reloading" in project.log or file.touch())  # uvicorn misses changes before its first scan
    project.wait_for("Application startup complete", 2)

    assert get(listener) == ["Welcome, Ada"]
    assert not is_alive(project.supervisors[0])
    server.terminate()
    server.wait(TIMEOUT)
    assert not project.has_worker()


@pytest.mark.parametrize(
    ("command", "greeting"),
    [
        ("uvicorn web:api --fd {} --timeout-worker-healthcheck 600", "Hello, Ada"),
        ("gunicorn -c gunicorn_config.py shop:web -b fd://{} --timeout 600", "Hello, Ada, from shop"),
        ("gunicorn -c gunicorn_config.py shop:web -b fd://{} --timeout 600 -k gevent", "Hello, Ada, from shop"),
    ],
    ids=["uvicorn", "gunicorn", "gevent"],
)
def test_each_server_process_has_one_worker(project, listener, command, greeting):
    project.env = {"HOME": str(project.directory), "XDG_RUNTIME_DIR": str(project.directory)}  # gunicorn's socket
    project.write("web.py", FILES["web.py"], VIEW.format("api"))
    project.write("shop.py", FILES["shop.py"], VIEW.format("web"))
    project.write("gunicorn_config.py", FILES["gunicorn_config.py"])
    server = serve(project, listener, f"{command} --workers 2")
    project.wait_for("worker ready", 2)

    assert get(listener) == [greeting]
    server.terminate()
    server.wait(TIMEOUT)

    until(lambda: not project.has_worker())
    assert len(project.supervisors) == 2
    assert "will restart" not in project.log


SITE = """
    from contextlib import asynccontextmanager
    from jobs import app, hold

    def wsgi(environ, start_response):
        start_response("200 OK", [])
        return [b'"up"']

    async def asgi(scope, receive, send):
        if scope["type"] == "lifespan":
            await receive()
            async with app.worker(grace=600):
                await send({"type": "lifespan.startup.complete"})
                await receive()
            await send({"type": "lifespan.shutdown.complete"})
        else:
            await send({"type": "http.response.start", "status": 200})
            await send({"type": "http.response.body", "body": b'"up"'})
"""
GUNICORN = "gunicorn -c gunicorn_config.py shop:wsgi -b fd://{} --timeout 600 --graceful-timeout 600"


@pytest.fixture
def site(project):
    """A site whose worker has a long grace period. Under gunicorn it also serves metrics."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        options = f"grace=600, metrics='127.0.0.1:{free.getsockname()[1]}'"
    project.env = {"HOME": str(project.directory), "XDG_RUNTIME_DIR": str(project.directory)}
    project.write("shop.py", SITE)
    project.write("gunicorn_config.py", FILES["gunicorn_config.py"].replace("app.worker()", f"app.worker({options})"))
    with closing(Dibs(f"sqlite:///{project.directory}/dibs.db")) as app:
        app.queue("default")
        app.broker.declare(app.declared())
        app.broker.send([job("default", b"{}", id="held", task="jobs.hold")])
        yield app
        project.write("release", "")


@pytest.mark.parametrize(
    "command",
    [
        f"{GUNICORN} --max-requests 1",
        f"{GUNICORN} --max-requests 1 -k gevent",
        "gunicorn shop:asgi -b fd://{} --timeout 600 -k uvicorn.workers.UvicornWorker --max-requests 1",
    ],
    ids=["gunicorn", "gevent", "uvicorn"],
)
def test_a_recycled_server_process_does_not_wait_for_its_job(project, listener, site, command):
    serve(project, listener, command)
    project.wait_for("holding")

    assert get(listener) == "up"
    project.wait_for("worker ready", 2)
    assert get(listener) == "up"
    project.write("release", "")

    site.job("held").result(timeout=TIMEOUT)
    assert project.log.count("holding") == 1


def test_a_worker_that_cannot_start_stops_gunicorn_only_at_its_boot(project, listener, site):
    project.write("release", "")
    project.write("jobs.py", JOBS, "@app.on_start\ndef connect(): assert not os.path.exists('down')")
    project.write("down", "")
    assert serve(project, listener, GUNICORN).wait(TIMEOUT) == 3
    (project.directory / "down").unlink()
    server = serve(project, listener, GUNICORN)
    assert get(listener) == "up"

    project.write("down", "")
    server.send_signal(signal.SIGHUP)
    project.wait_for("will restart")

    assert get(listener) == "up"
    (project.directory / "down").unlink()
    project.wait_for("worker ready", 2)


def test_a_server_that_stops_waits_for_its_job(project, listener, site):
    server = serve(project, listener, f"{GUNICORN} --max-requests 9")
    project.wait_for("holding")

    server.terminate()
    project.wait_for("stopping;")
    project.write("release", "")

    assert server.wait(TIMEOUT) == 0
    assert not project.has_worker()
    assert site.job("held").status() == "done"


def test_a_worker_that_cannot_start_in_a_replaced_process_does_not_stop_uvicorn(project, listener, site):
    project.write("release", "")
    project.write("jobs.py", JOBS, "@app.on_start\ndef connect(): assert not os.path.exists('down')")
    server = serve(project, listener, "uvicorn shop:asgi --fd {} --workers 2 --timeout-worker-healthcheck 600")
    project.wait_for("startup complete", 2)

    project.write("down", "")
    os.kill(int(re.findall(r"Started server process \[(\d+)", project.log)[0]), signal.SIGTERM)
    project.wait_for("will restart")
    (project.directory / "down").unlink()
    project.wait_for("worker ready", 3)

    assert get(listener) == "up"
    assert server.poll() is None
