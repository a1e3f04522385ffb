"""`examples/agent` under uvicorn, in a real browser."""

import json
import os
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from playwright.sync_api import expect

from tests.dashboard import conftest as dashboard
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import ROOT

browser = dashboard.browser
PATIENT = {"timeout": 3 * TIMEOUT * 1000}
CALLS = [("find_order", '{"order": 7}'), ("refund", '{"order": 7, "cents": 500}')]


class Model(BaseHTTPRequestHandler):
    """Speaks OpenAI's protocol. Each answer has its own number, and stops halfway until the test lets it go on."""

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        turn, requests = len(request["messages"]) // 2, self.server.requests
        requests.append((self.path, self.headers["Authorization"], turn, request["tools"]))
        number = len(requests)
        self.send_response(200)
        self.end_headers()
        with suppress(ConnectionError):
            self.say({"content": f"<b>Answer {number}</b> begins"})
            until(lambda: number in self.server.finished | self.server.broken, within=6 * TIMEOUT)
            if number in self.server.broken:
                return
            self.say({"content": " and ends."})
            for name, arguments in CALLS[turn : turn + 1]:
                self.say({"tool_calls": [{"index": 0, "id": f"c{number}", "function": {"name": name}}]})
                for part in (arguments[:5], arguments[5:]):
                    self.say({"tool_calls": [{"index": 0, "function": {"arguments": part}}]})
            self.say({}, finish_reason="stop")

    def say(self, delta, **fields):
        self.wfile.write(f"data: {json.dumps({'choices': [{'delta': delta, **fields}]})}\n\n".encode())


@pytest.fixture
def model():
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as server:
        server.requests, server.finished, server.broken = [], set(), set()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.broken |= set(range(100))
        server.shutdown()


class Site:
    def __init__(self, directory, stack):
        self.directory, self.stack, self.env = directory, stack, dict(os.environ)
        self.listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.env |= {"DIBS_URL": f"sqlite:///{directory}/dibs.db", "MODEL_URL": "", "no_proxy": "127.0.0.1"}
        shutil.copytree(ROOT / "examples/agent", directory / "code")

    def start(self):
        command = [
            sys.executable,
            "-m",
            "uvicorn",
            "--app-dir",
            "code",
            "agent:api",
            "--timeout-graceful-shutdown",
            "1",
        ]
        number = self.listener.fileno()
        with (self.directory / "log").open("a") as log:
            options = {"cwd": self.directory, "env": self.env, "pass_fds": [number], "stdout": log, "stderr": log}
            server = subprocess.Popen([*command, "--fd", str(number)], **options)
        self.stack.callback(server.wait)
        self.stack.callback(server.kill)
        return server

    @property
    def log(self):
        return (self.directory / "log").read_text()

    def ask(self, context):
        context.set_default_timeout(PATIENT["timeout"])
        page = context.new_page()
        page.goto(self.url)
        page.get_by_role("button", name="Ask").click()
        return page

    def refunds(self):
        with closing(sqlite3.connect(self.directory / "agent.db")) as connection:
            return connection.execute("SELECT cents FROM refunds").fetchall()


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield (made := Site(tmp_path, stack))
        print(made.log)


def test_the_stand_in_calls_its_tools_and_a_declined_refund_is_not_paid(browser, site):
    site.start()

    with browser.new_context() as context:
        page = site.ask(context)
        page.get_by_role("button", name="Decline").click()

        expect(page.get_by_role("status")).to_have_text("done", **PATIENT)
        expect(page.locator(".tool").first).to_contain_text("Order 7 cost 1999 cents")
        expect(page.locator(".text").last).to_contain_text("A person has declined this.")
        assert (site.refunds(), context.request.get(f"{site.url}/answers/unknown").status) == ([], 404)


def test_a_kill_and_a_deployment_repeat_only_the_call_that_was_under_way(browser, site, model, shared_world):
    code, namespace = site.directory / "code" / "agent.py", getattr(shared_world, "namespace", "")
    code.write_text(code.read_text().replace("Dibs()", f"Dibs(namespace={namespace!r})"))
    site.env |= {"DIBS_URL": shared_world.url, "MODEL_URL": f"http://127.0.0.1:{model.server_port}/v1"}
    site.env["MODEL_KEY"], model.finished = "key", {1, 4}
    first = site.start()

    with browser.new_context() as context:
        page = site.ask(context)
        expect(page.locator(".text").last).to_have_text("<b>Answer 2</b> begins", **PATIENT)
        os.kill(int(re.search(r"worker=\S+:(\d+)", site.log)[1]), signal.SIGKILL)
        first.kill()

        second = site.start()
        expect(page.locator(".text").last).to_have_text("<b>Answer 3</b> begins", **PATIENT)
        second.send_signal(signal.SIGTERM)
        until(lambda: "stopping; running jobs" in site.log)
        model.finished.add(3)
        second.wait(TIMEOUT)
        assert "job handed over" in site.log

        site.start()
        page.get_by_role("button", name="Approve").click()
        expect(page.get_by_role("status")).to_have_text("done", **PATIENT)

        assert page.locator("#events p").all_text_contents() == [
            "<b>Answer 1</b> begins and ends.",
            'find_order {"order": 7} (c1)\nOrder 7 cost 1999 cents, and arrived broken.',
            "<b>Answer 3</b> begins and ends.",
            'May I? refund {"order": 7, "cents": 500} (c3)',
            'refund {"order": 7, "cents": 500} (c3)\nPaid 500 cents back.',
            "<b>Answer 4</b> begins and ends.",
        ]
    assert [request[:3] for request in model.requests] == [
        ("/v1/chat/completions", "Bearer key", turn) for turn in (0, 1, 1, 2)
    ]
    assert model.requests[0][3][1]["function"]["parameters"]["required"] == ["order", "cents"]
    assert site.refunds() == [(500,)]


def test_an_answer_that_breaks_off_is_not_saved(browser, site, model):
    site.env["MODEL_URL"], model.broken = f"http://127.0.0.1:{model.server_port}/v1/", {1}
    site.start()

    with browser.new_context() as context:
        site.ask(context)

        until(lambda: "The model's answer broke off." in site.log)
