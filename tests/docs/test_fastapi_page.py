"""The FastAPI guide's application and test, as printed, on PostgreSQL."""

import re
import subprocess
import sys
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from dibs import Dibs
from tests.docs.reader import DOCS, Reader, blocks
from tests.support.waiting import TIMEOUT

PAGE = (DOCS / "web" / "fastapi.md").read_text()
#: Added to the guide's test.
SHARING = """
import os
from sqlalchemy import text
from dibs import Dibs

async def share(drain):
    engine = create_async_engine(URL, pool_size=1)
    async with AsyncClient() as http:
        @Dibs().task(name="use", retries=0)
        async def use() -> list:
            response = await http.put(os.environ["BILLING_URL"])
            async with engine.connect() as connection:
                return [await connection.scalar(text("SELECT pg_backend_pid()")), response.headers["Port"]]

        connections = await use()
        for _ in range(2):
            job = await use.aenqueue()
            await drain()
            assert await job.aresult() == connections
    await engine.dispose()

@pytest.mark.anyio
async def test_two_drains_share_the_connections_of_a_pool_and_a_client(dibs_sandbox):
    await share(dibs_sandbox.adrain)
    await share(lambda: dibs_sandbox.aadvance(1))
"""


class Billing(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.paths.append(self.path)
        self.send_response(204)
        self.send_header("Port", str(self.client_address[1]))
        self.end_headers()


@pytest.fixture
def billing():
    with ThreadingHTTPServer(("127.0.0.1", 0), Billing) as server:
        server.paths = []
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def reader(tmp_path, postgres_world, billing):
    for block in blocks(PAGE):
        if named := re.match(r"# (\w*orders\.py)", block.code):
            (tmp_path / named[1]).write_text(block.code)
    postgres_world.sql("SET ROLE app; " + re.search(r"psql shop -c '(.*)'", PAGE)[1])
    made = Reader(tmp_path)
    del made.environment["DIBS_URL"]
    made.environment["DATABASE_URL"] = postgres_world.url.replace("://", "+asyncpg://")
    made.environment["BILLING_URL"] = f"http://127.0.0.1:{billing.server_port}"
    return made


@pytest.mark.parametrize("plugin", ["anyio", "asyncio"])
def test_the_test_passes_and_leaves_no_row(reader, postgres_world, plugin):
    file = reader.directory / "test_orders.py"
    file.write_text(file.read_text() + SHARING)
    if plugin == "asyncio":
        file.write_text(file.read_text().replace("@pytest.mark.anyio\n", ""))
        reader.environment["PYTEST_ADDOPTS"] = "-o asyncio_mode=auto -o asyncio_default_fixture_loop_scope=function"

    assert "2 passed" in reader.run(sys.executable, "-m", "pytest", "-q")
    assert postgres_world.sql("SELECT count(*), to_regnamespace('dibs') FROM orders") == [(0, None)]


def test_with_drain_the_report_names_adrain(reader):
    file = reader.directory / "test_orders.py"
    test = file.read_text().partition("await dibs_sandbox.adrain()")[0] + "dibs_sandbox.drain()\n"
    file.write_text(test.replace('"raise"', '"report"'))

    output = reader.run("bash", "-c", "python -m pytest -q -W ignore; true")

    assert "await adrain()" in output.partition("jobs failed in passing tests")[2]


def test_a_request_stores_an_order_and_the_worker_sends_its_invoice(reader, postgres_world, billing):
    command = [*re.search(r"(?m)^uvicorn orders.*", PAGE)[0].split(), "--port", "0"]
    with subprocess.Popen(
        command, cwd=reader.directory, env=reader.environment, stderr=subprocess.PIPE, text=True
    ) as server:
        try:
            address = next(found[0] for line in server.stderr if (found := re.search(r"http://\S+", line)))
            job_id = httpx.post(f"{address}/orders?cents=990", timeout=TIMEOUT).json()["job"]
        finally:
            server.terminate()

    log = reader.run(*re.search(r"(?m)^dibs worker orders[^#]*", PAGE)[0].split(), "--burst")

    with closing(Dibs(postgres_world.url)) as app:
        assert app.job(job_id).result(0) == "Invoice 1: 990 cents"
    assert billing.paths == ["/invoices/1"]
    assert "Traceback" not in log
