"""An app with every hook, for real workers."""

import asyncio
import os
import signal
import time
from contextlib import contextmanager
from contextvars import ContextVar

from dibs import DeadJob, Dibs, current_job
from dibs.sentry import instrument
from tests.support.evidence import record
from tests.support.recording_sentry import init

LOG = os.environ["DIBS_TEST_LOG"]
app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"], defaults={"retries": 0})
init(lambda event: record(LOG, "sentry", "{0[dibs.job_id]} {0[order]}".format(event["tags"])))
instrument(app)
tenant = ContextVar("tenant")
barrier = asyncio.Barrier(2)


@app.around
@contextmanager
def use_tenant(job):
    token = tenant.set(job.headers.get("tenant"))
    try:
        yield
    finally:
        tenant.reset(token)


@app.on_dead
def alert(dead: DeadJob):
    record(LOG, "dead", f"{dead.id} {dead.reason} {tenant.get()}")


@app.task(name="meet")
async def meet():
    await barrier.wait()
    return tenant.get(), current_job().worker


@app.task(name="kill")
def kill(is_whole_worker: bool):
    os.kill(os.getppid() if is_whole_worker else os.getpid(), signal.SIGKILL)
    time.sleep(600)


@app.task(name="hang")
async def hang():
    await asyncio.sleep(600)
