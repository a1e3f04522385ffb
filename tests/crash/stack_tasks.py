"""Tasks that hang in different ways. Each names a file that it creates just before, and that it never reads."""

import asyncio
import ctypes
import operator
import os
import signal
import time
from pathlib import Path

from dibs import Dibs

app = Dibs(namespace=os.environ.get("DIBS_TEST_NAMESPACE", ""))


def call_supplier(started: str) -> None:
    password = "hunter" + "2"  # noqa: F841
    Path(started).touch()
    time.sleep(600)  # in the helper


@app.task
def sync_stock(started: str) -> None:
    call_supplier(started)


@app.task(private=True)
def secret(started: str) -> None:
    call_supplier(started)


async def fetch(started: str) -> None:
    Path(started).touch()
    await asyncio.sleep(600)


@app.task
async def awaiting(started: str) -> None:
    await fetch(started)


@app.task
async def blocking(started: str) -> None:
    call_supplier(started)


@app.task
def hold_gil(started: str) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    libc = ctypes.PyDLL(None)
    mark = os.open(f"{started}.new", os.O_CREAT)
    os.close(mark)
    # No other thread gets the interpreter between the two calls, which `map` makes without running bytecode.
    calls = [(libc.rename, f"{started}.new".encode(), started.encode()), (libc.sleep, 600, 0)]
    list(map(operator.call, *zip(*calls, strict=True)))  # holds the GIL
