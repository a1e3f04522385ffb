"""The permanent tasks, threads and processes of a library are not the work of the job that first used it."""

import http.server
import threading

from tests.worker.conftest import error_of

CLIENTS = """
import aiohttp, aiosqlite, httpx, multiprocessing, psycopg_pool, sqlalchemy
from concurrent.futures import ProcessPoolExecutor
from sqlalchemy.ext.asyncio import create_async_engine

HTTP, POSTGRES, SELECT = os.environ["HTTP"], os.environ["POSTGRES"], sqlalchemy.text("SELECT 1")
shared = {}

async def once(name, create):
    if name not in shared:
        shared[name] = await made if asyncio.iscoroutine(made := create()) else made
    return shared[name]

async def open_pool():
    await (pool := psycopg_pool.AsyncConnectionPool(POSTGRES, open=False)).open()
    return pool

async def open_file():
    return await aiosqlite.connect(HOME / "data.db")

async def use_all():
    await (await once("httpx", httpx.AsyncClient)).get(HTTP)
    (await once("sync httpx", httpx.Client)).get(HTTP)
    async with (await once("aiohttp", aiohttp.ClientSession)).get(HTTP) as response:
        await response.read()
    drivers = [POSTGRES.replace("postgresql", f"postgresql+{name}", 1) for name in ("psycopg", "asyncpg")]
    with (await once("sync", lambda: sqlalchemy.create_engine(drivers[0]))).connect() as connection:
        connection.execute(SELECT)
    for url in (*drivers, f"sqlite+aiosqlite:///{HOME}/data.db"):
        async with (await once(url, lambda: create_async_engine(url))).connect() as connection:
            await connection.execute(SELECT)
    async with (await once("pool", open_pool)).connection() as connection:
        await connection.execute("SELECT 1")
    await (await once("aiosqlite", open_file)).execute("SELECT 1")
    with ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as processes:
        processes.submit(int).result()

@app.task(retries=0, limit=dibs.Limit("file", running=1))
async def use(fails):
    await use_all()
    if fails:
        raise ValueError(f"a bad row in {os.getpid()}")
    return os.getpid()
"""


class _Empty(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response(204)
        self.end_headers()


def test_clients_that_a_failed_job_has_opened_stall_no_limit_and_stay_usable(project, postgres_world):
    project.write(CLIENTS)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), _Empty) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        urls = {"HTTP": f"http://localhost:{server.server_port}", "POSTGRES": postgres_world.url.partition("?")[0]}
        try:
            with project.worker(**urls) as worker:
                error = error_of(project.enqueue("use", True))
                executor = project.call("use", False)
        finally:
            server.shutdown()

    assert f"a bad row in {executor}" in error
    assert "executor killed" not in worker.log
