"""Streams of tokens on DBOS. Without arguments the program runs workflows, and with them it orders and reads some.

These settings were the fastest: workflows on threads and without a queue, writes from a step, five connections, and
readers that listen. With a write for each token, a hundred jobs fall seconds behind.
"""

import functools
import json
import os
import sys
import time
import uuid
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import sqlalchemy
from dbos import DBOS, DBOSClient, SetWorkflowID

from bench.apps.tokens import measure, model

_URL, _CONNECTIONS, _TOKENS_PER_WRITE = os.environ["BENCH_URL"], 5, int(os.environ["BENCH_TOKENS_PER_WRITE"])
#: Named pipes, to the writer and from it.
ORDERS, ANSWERS = (Path(os.environ["BENCH_FOLDER"], name) for name in ("orders", "answers"))


@DBOS.step()
def speak(first: float, count: int) -> None:
    """Write several tokens when the last of them is due."""
    batch = []
    for due, token in model(first, count):
        time.sleep(max(0, due - time.monotonic()))
        batch.append(token)
        if len(batch) == _TOKENS_PER_WRITE:
            DBOS.write_stream("tokens", batch)
            batch = []
    if batch:
        DBOS.write_stream("tokens", batch)


@DBOS.workflow()
def answer(first: float, count: int) -> None:
    """Write the stream and close it."""
    speak(first, count)
    DBOS.close_stream("tokens")


def launch() -> None:
    """Start DBOS, and create the pipes."""
    DBOS(
        config={
            "name": "bench",
            "system_database_url": _URL,
            "sys_db_pool_size": int(os.environ.get("BENCH_CONNECTIONS", _CONNECTIONS)),
            "db_engine_kwargs": {"pool_pre_ping": False},
            "notification_coalesce_sec": 0.01,
            "enable_otlp": False,
            "log_level": "WARNING",
        }
    )
    DBOS.launch()
    os.mkfifo(ANSWERS)
    os.mkfifo(ORDERS)


def serve() -> None:
    """Start the workflows of each order."""
    launch()
    while True:
        firsts, count = json.loads(ORDERS.read_text())
        ids = [str(uuid.uuid4()) for _ in firsts]
        for workflow_id, first in zip(ids, firsts, strict=True):
            with SetWorkflowID(workflow_id):
                DBOS.start_workflow(answer, first, count)
        ANSWERS.write_text(json.dumps(ids))


def start(firsts: Sequence[float], count: int) -> list[str]:
    """Have the writer start the workflows."""
    while not ORDERS.exists():
        time.sleep(0.05)
    ORDERS.write_text(json.dumps([firsts, count]))
    ids: list[str] = json.loads(ANSWERS.read_text())
    return ids


@functools.cache
def _client() -> DBOSClient:
    url = _URL.replace("postgresql:", "postgresql+psycopg:")
    engine = sqlalchemy.create_engine(url, pool_size=_CONNECTIONS, max_overflow=0, pool_pre_ping=False)
    return DBOSClient(system_database_engine=engine, system_database_pool_size=_CONNECTIONS, use_listen_notify=True)


def read(job_id: str) -> AsyncIterator[list[str]]:
    """Yield each write."""
    return _client().read_stream_async(job_id, "tokens")


if __name__ == "__main__":
    if sys.argv[1:]:
        measure(start, read)
    else:
        serve()
