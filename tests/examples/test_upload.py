"""`examples/upload` under uvicorn, in a real browser."""

import os
import socket
import subprocess
import sys

import pytest
from playwright.sync_api import expect

from tests.dashboard import conftest as dashboard
from tests.support.waiting import TIMEOUT
from tests.support.workers import ROOT

browser = dashboard.browser


@pytest.fixture
def url(tmp_path):
    command = [sys.executable, "-m", "uvicorn", "--app-dir", ROOT / "examples/upload", "uploads:api"]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command += ["--timeout-graceful-shutdown", "1", "--fd", str(listener.fileno())]
        env = os.environ | {"DIBS_URL": "sqlite:///dibs.db"}
        with subprocess.Popen(command, cwd=tmp_path, env=env, pass_fds=[listener.fileno()]) as server:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            server.terminate()


def visit(context, url):
    context.set_default_timeout(TIMEOUT * 1000)
    page = context.new_page()
    page.goto(url)
    return page


def upload(page, name, content):
    page.get_by_label("Text file").set_input_files({"name": name, "mimeType": "text/plain", "buffer": content})
    page.get_by_role("button", name="Upload").click()
    return page.get_by_role("listitem").filter(has_text=name)


def test_users_watch_cancel_and_list_only_their_own_uploads(browser, url):
    with browser.new_context() as owner, browser.new_context() as other:
        page = visit(owner, url)

        expect(upload(page, "<b>.txt", b"one two\nthree")).to_contain_text("<b>.txt has 3 words")
        expect(upload(page, "photo.jpg", b"\xff\xd8")).to_contain_text("Failed")
        long = upload(page, "long.txt", b"word\n" * 20_000)
        expect(long).to_contain_text("Running")
        bar = long.get_by_role("progressbar")
        expect(bar).not_to_have_attribute("value", bar.get_attribute("value"))

        job = f"{url}/jobs/{long.get_attribute('id')}"
        other.set_default_timeout(TIMEOUT * 1000)
        other.request.get(url)
        assert other.request.get(f"{url}/jobs").json() == []
        assert other.request.get(f"{job}/events").status == 404
        assert other.request.post(f"{job}/cancel").status == 404

        page.reload()
        long.get_by_role("button", name="Cancel").click()
        expect(long).to_contain_text("Cancelled")
        expect(page.get_by_role("listitem")).to_have_count(3)
        expect(page.get_by_text("<b>.txt has 3 words")).to_be_visible()
