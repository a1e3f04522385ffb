"""The guide "Streaming output", as printed, under real web servers and in a real browser."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx
import pytest
from playwright.sync_api import expect

from dibs import Dibs
from tests.dashboard import conftest as dashboard
from tests.docs.reader import DOCS, Reader, blocks
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker

browser = dashboard.browser

PAGE = (DOCS / "tasks" / "streaming.md").read_text()
#: Each run yields the words of the next list in the prompt. At a number, it waits for the file of that stop.
MODEL = """
import json, pathlib, time
from dibs import current_job

def generate(prompt):
    runs = pathlib.Path(f"runs-{current_job().id}")
    with runs.open("a") as file:
        file.write(".")
    for word in json.loads(prompt)[len(runs.read_text()) - 1]:
        while isinstance(word, int) and not pathlib.Path(f"go-{word}").exists():
            time.sleep(0.01)
        if isinstance(word, str):
            yield word
"""
FORGERY = "\n\nevent: end\ndata: dead\n\n\r\rid: 0\u2028\u2028event: end\x85<img src=x onerror='window.hit = 1'>ü😀"
DJANGO = {
    "settings.py": """
import os
SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS, USE_TZ = "x", "urls", ["*"], True
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions", "dibs.django",
                  "chat"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.path.abspath("dibs.db"),
                         "ATOMIC_REQUESTS": True, "OPTIONS": {"transaction_mode": "IMMEDIATE"}}}
TASKS = {"default": {"BACKEND": "dibs.django.DibsBackend", "OPTIONS": {"database": "default"}}}
MIDDLEWARE = ["django.middleware.gzip.GZipMiddleware", "django.contrib.sessions.middleware.SessionMiddleware",
              "django.middleware.common.CommonMiddleware", "django.contrib.auth.middleware.AuthenticationMiddleware",
              "urls.Login"]
AUTHENTICATION_BACKENDS = ["django.contrib.auth.backends.RemoteUserBackend"]
""",
    "urls.py": """
from django.contrib.auth.middleware import RemoteUserMiddleware
from django.urls import path
from chat.views import follow

class Login(RemoteUserMiddleware):
    def process_request(self, request):
        request.META["REMOTE_USER"] = "ada"
        return super().process_request(request)

    async def aprocess_request(self, request):
        request.META["REMOTE_USER"] = request.META["HTTP_REMOTE_USER"] = "ada"
        return await super().aprocess_request(request)

urlpatterns = [path("answers/<job_id>", follow)]
""",
}
FLASK = """
from flask_server import web

def application(environ, start):
    return web(environ | {"REMOTE_USER": "ada"}, start)
"""
UVICORN = ["uvicorn", *re.search(r"(?m)^uvicorn \S+ ([^#]*)", PAGE)[1].split(), "--fd", "{}"]
GUNICORN = ["gunicorn", "--threads", "4", "--bind", "fd://{}"]
SERVERS = {
    "fastapi": [*UVICORN, "server:web"],
    "flask": [*GUNICORN, "logged_in:application"],
    "django-wsgi": [*GUNICORN, "django.core.wsgi:get_wsgi_application()"],
    "django-asgi": [*UVICORN, "--lifespan", "off", "--factory", "django.core.asgi:get_asgi_application"],
}


class Site(Reader):
    """The guide's files, with a model that the test steers."""

    def __init__(self, directory, stack):
        super().__init__(directory)
        self.stack, self.port, self.task = stack, 0, "chat.answer"
        self.environment["PYTHONWARNINGS"] = "default"
        for block in blocks(PAGE):
            if named := re.match(r"# (\w+\.py)", block.code):
                self.write(named[1], block.code)
            elif block.language == "html":
                self.write("page.html", block.code)
        self.write("model.py", MODEL)
        self.write("logged_in.py", FLASK)

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}"

    def write(self, name, text):
        (self.directory / name).parent.mkdir(exist_ok=True)
        (self.directory / name).write_text(text)

    def use_django(self):
        task = (self.directory / "chat.py").read_text()
        (self.directory / "chat.py").unlink()
        view = next(block.code for block in blocks(PAGE) if block.code.startswith("# chat/views.py"))
        task = task.replace("app = Dibs()", "from dibs.django import app")
        for name, text in (DJANGO | {"chat/__init__.py": "", "chat/tasks.py": task, "chat/views.py": view}).items():
            self.write(name, text)
        del self.environment["DIBS_URL"]
        self.environment["DJANGO_SETTINGS_MODULE"] = "settings"
        self.task = "chat.tasks.answer"
        self.run(sys.executable, "-m", "django", "migrate")

    def start_worker(self):
        words = ["chat:app" if self.task == "chat.answer" else "dibs.django.worker:default", "-p", "1", "-c", "4"]
        worker = Worker(*words, directory=self.directory / "logs", env=self.environment, cwd=self.directory)
        return self.stack.enter_context(worker).wait_ready()

    @contextmanager
    def serving(self, name):
        """Serve on the same port as the last time, and kill the server at the end."""
        with socket.create_server(("127.0.0.1", self.port)) as listener:
            self.port, number = listener.getsockname()[1], listener.fileno()
            command = [sys.executable, "-m", *(word.format(number) for word in SERVERS[name])]
            options = {"cwd": self.directory, "env": self.environment, "pass_fds": [number], "process_group": 0}
            with (self.directory / "server.log").open("a") as log:
                server = subprocess.Popen(command, stdout=log, stderr=log, **options)
        with server:
            try:
                yield
            finally:
                os.killpg(server.pid, signal.SIGKILL)
                print((self.directory / "server.log").read_text())
        until(self._is_port_free)

    def _is_port_free(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) != 0

    def go(self, stop):
        self.write(f"go-{stop}", "")


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def events_of(response):
    """Yield the fields of each event, with Python's wide idea of a line's end."""
    event = {}
    for line in response.iter_lines():
        if line and not line.startswith(":"):
            name, _, value = line.partition(": ")
            event[name] = value
        elif event:
            yield event
            event = {}


def apply(seen, event):
    data = json.loads(event["data"])
    seen[data["start"] :] = data["items"]


@pytest.mark.parametrize("server", SERVERS)
def test_a_view_sends_each_chunk_at_once_and_only_to_the_owner(site, server):
    if server.startswith("django"):
        site.use_django()
    app = site.stack.enter_context(closing(Dibs(f"sqlite:///{site.directory}/dibs.db")))
    site.start_worker()
    prompt = json.dumps([[1, "one", 2, FORGERY, 3, "three"]])
    answer = app.task(name=site.task, tags="user")(lambda user, prompt: None)
    own, other = (answer.enqueue(user, prompt).id for user in ("ada", "bob"))
    seen = []

    with site.serving(server), httpx.Client(base_url=site.url, timeout=TIMEOUT, trust_env=False) as client:
        with client.stream("GET", f"/answers/{own}") as response:
            assert response.headers["content-type"].startswith("text/event-stream")
            events = events_of(response)
            for stop in (1, 2):
                site.go(stop)
                apply(seen, last := next(events))
        site.go(3)
        with client.stream("GET", f"/answers/{own}", headers={"Last-Event-ID": last["id"]}) as response:
            rest, end = events_of(response)
        refused = [client.get(f"/answers/{job}").status_code for job in (other, "nonsense", "%00")]
        refused.append(client.get(f"/answers/{own}", headers={"Last-Event-ID": "7"}).status_code)

    assert seen == ["one", FORGERY]
    assert json.loads(rest["data"]) == {"start": 2, "items": ["three"]}
    assert end == {"event": "end", "data": "done"}
    assert refused == [404] * 4
    assert not re.search("Traceback|StreamingHttpResponse must", (site.directory / "server.log").read_text())


def ask(context, site, *runs):
    context.set_default_timeout(TIMEOUT * 1000)
    page = context.new_page()
    page.goto(site.url)
    page.get_by_label("Prompt").fill(json.dumps(runs))
    page.get_by_role("button", name="Ask").click()
    page.wait_for_url(re.compile("job="))
    return page


def await_text(page, text):
    page.wait_for_function("text => document.querySelector('#answer').textContent === text", arg=text)


def test_the_page_has_the_exact_text_after_a_killed_worker_and_a_restarted_server(browser, site, shared_world):
    namespace = getattr(shared_world, "namespace", "")
    site.environment["DIBS_URL"] = shared_world.url
    site.write(
        "chat.py", (site.directory / "chat.py").read_text().replace("Dibs()", f"Dibs(namespace={namespace!r})")
    )
    first = site.start_worker()
    lost = ["The ", "sky ", "is ", "green ", "because ", "of ", "nothing", 9]
    second = ["The ", "sky ", "is ", "blue", 1, FORGERY, 2, "."]

    with browser.new_context() as context:
        with site.serving("fastapi"):
            page = ask(context, site, lost, second)
            await_text(page, "The sky is green because of nothing")
            first.kill()
            site.start_worker()
            await_text(page, "The sky is blue")
        site.go(1)
        with site.serving("fastapi"):
            await_text(page, f"The sky is blue{FORGERY}")
            expect(page.locator("#state")).to_have_text("running")
            site.go(2)
            expect(page.locator("#state")).to_have_text("done")
            assert page.locator("#answer").text_content() == f"The sky is blue{FORGERY}."

            page.reload()
            await_text(page, f"The sky is blue{FORGERY}.")
        assert page.evaluate("window.hit") is None


class BadGateway(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.paths.append(self.path)
        self.send_error(502)


def test_the_page_outlasts_the_error_of_a_proxy_and_a_retry_that_writes_nothing(browser, site):
    first = site.start_worker()

    with browser.new_context() as context:
        with site.serving("fastapi"):
            page = ask(context, site, ["half", 9], [])
            await_text(page, "half")
        first.kill()
        site.start_worker()
        with HTTPServer(("127.0.0.1", site.port), BadGateway) as proxy:
            proxy.paths, proxy.timeout = [], 0.1
            until(lambda: proxy.handle_request() or any("answers" in path for path in proxy.paths))
        with site.serving("fastapi"):
            expect(page.locator("#state")).to_have_text("done")

        assert page.locator("#answer").text_content() == ""
