"""One browser for all of these tests, and scenes for a dashboard to show."""

import functools
import shutil
from collections.abc import Iterator

import httpx
import jinja2
import pytest
from playwright.sync_api import Browser, expect, sync_playwright

from tests.dashboard.scenes import Scene
from tests.support.waiting import TIMEOUT

#: The first is Chromium without its windows and toolbars, which needs half the processor time.
_BROWSERS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
#: It asks nobody outside for anything. Its profile is a new and empty one.
FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-software-rasterizer",
    "--js-flags=--no-opt --no-maglev --no-sparkplug",  # compiled code would look like growth of the heap
]


_SSL_CONTEXT = functools.cache(httpx.create_ssl_context)


@pytest.fixture(autouse=True)
def shared_setup(monkeypatch, caches):
    """Compile the templates and load the certificates once, not for each dashboard and client."""
    compiled = jinja2.FileSystemBytecodeCache(caches)
    monkeypatch.setattr(
        "dibs.dashboard.view.Environment", functools.partial(jinja2.Environment, bytecode_cache=compiled)
    )
    monkeypatch.setattr("httpx._transports.default.create_ssl_context", _SSL_CONTEXT)


def find_browser():
    found = next(filter(None, map(shutil.which, _BROWSERS)), None)
    assert found, "There is no Chromium. tools/setup system installs it."
    return found


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """The system's own Chromium. Playwright runs an event loop on this thread, so it must end with the file."""
    expect.set_options(timeout=TIMEOUT * 1000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=find_browser(), args=FLAGS)
        yield browser
        browser.close()


@pytest.fixture
def scene() -> Iterator[Scene]:
    """An app in memory in which nothing has happened yet."""
    made = Scene()
    yield made
    made.close()
