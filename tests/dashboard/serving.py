"""A dashboard that is served from a thread of the test, and a browser's pages on it."""

import asyncio
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import httpx
import uvicorn
from starlette.types import ASGIApp

from dibs import Dibs
from dibs.dashboard.access import Access
from dibs.dashboard.mount import make_site
from dibs.dashboard.site import Site
from tests.cli.conftest import DIBS, Shell
from tests.dashboard.scenes import Scene
from tests.support.proxy import stop_accepting
from tests.support.waiting import until

TOKEN = "a token that is long enough"


class _Server(uvicorn.Server):
    """Leaves no socket open, even if a browser connects during the shutdown."""

    async def shutdown(self, sockets=None):
        for server in self.servers:
            await stop_accepting(server)
        await super().shutdown(sockets)
        for connection in list(self.server_state.connections):
            connection.transport.abort()
        await asyncio.sleep(0)


class Served(NamedTuple):
    """A dashboard at an address."""

    url: str
    site: Site


@contextmanager
def served(app: Dibs, **options: object) -> Iterator[Served]:
    """Serve the dashboard of `app` until the end of the block. Options go to `Access` and `make_site`."""
    secrets = {name: options.pop(name) for name in ("token", "user", "password") if name in options}
    site = make_site(app, Access(**secrets), **options)  # type: ignore[arg-type]  # a test's own keyword arguments
    with serving(site.app) as url:
        yield Served(url, site)
        site.watch.close()


@contextmanager
def serving(application: ASGIApp) -> Iterator[str]:
    """Serve any ASGI application; yields its address without the slash at the end."""
    config = uvicorn.Config(
        application, host="127.0.0.1", port=0, log_level="error", ws="none", timeout_graceful_shutdown=1
    )
    server = _Server(config)
    thread = threading.Thread(target=server.run, name="dashboard-under-test")
    thread.start()
    try:
        until(lambda: server.started)
        yield f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}"
    finally:
        server.should_exit = True
        thread.join(60)
        assert not thread.is_alive()


@contextmanager
def visiting(scene: Scene, **options: object) -> Iterator[httpx.Client]:
    """Yield a client with cookies of its own, as a browser would be."""
    with (
        served(scene.app, **options) as dashboard,
        httpx.Client(base_url=dashboard.url, headers={"accept": "text/html"}, trust_env=False, timeout=60) as client,
    ):
        yield client


@contextmanager
def started(shell: Shell, *arguments: str, **env: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Start it on any free port; yields its process and the link that it prints, without a slash at the end."""
    with subprocess.Popen(
        [*DIBS, "dashboard", "--bind", "127.0.0.1:0", *arguments],
        cwd=shell.directory,
        env={**shell.env, **env},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            assert process.stdout is not None
            said = process.stdout.readline()
            found = re.search(r"at (http://\S+?)/? shows", said)
            assert found, said + (process.communicate()[1] if process.poll() is not None else "")
            yield process, found[1]
        finally:
            process.kill()


@contextmanager
def opened(link):
    """Yield a client that has opened the link of `dibs dashboard`."""
    with httpx.Client(base_url=link.partition("/login")[0], trust_env=False, timeout=60) as client:
        assert client.get(link).status_code == 303
        yield client


@contextmanager
def client_of(app, **options):
    with served(app, **options) as site, httpx.Client(base_url=site.url, trust_env=False, timeout=60) as client:
        yield client


def scrape(client):
    return {
        name: float(value)
        for name, value in re.findall(r"^dibs_(.*) (\S+)$", client.get("/metrics").text, re.MULTILINE)
    }
