"""The recipes of the manual under real web servers."""

import re
import socket

import httpx
import pytest

from tests.waiting import PATIENCE, until
from tests.workers import ROOT, is_alive

pytestmark = pytest.mark.slow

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
    return httpx.get(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=PATIENCE, trust_env=False).json()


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
    server.wait(PATIENCE)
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
    server.wait(PATIENCE)

    until(lambda: not project.has_worker())
    assert len(project.supervisors) == 2
    assert "will restart" not in project.log
