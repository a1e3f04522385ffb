"""`aenqueue_many`, and the mistakes that all methods for a batch share."""

import asyncio
import threading
from contextlib import closing
from contextvars import ContextVar

import pytest

from dibs import Dibs, current_job

TENANT = ContextVar("tenant")


def test_a_batch_is_read_on_the_loop_and_stored_off_it_with_the_callers_variables(shared_world):
    app = Dibs(shared_world.url)
    app.on_enqueue(lambda headers: headers.update(tenant=TENANT.get(), thread=threading.get_ident()))

    @app.task(name="compare")
    async def compare(reader: int) -> list[object]:
        headers, loop = current_job().headers, threading.get_ident()
        return [headers["tenant"], reader == loop, headers["thread"] == loop]

    async def run():
        TENANT.set("acme")
        jobs = await app.aenqueue_many(compare.prepare(threading.get_ident()) for _ in range(2))
        await app.adrain()
        return [await job.aresult() for job in jobs]

    with closing(app):
        assert asyncio.run(run()) == [["acme", True, False]] * 2


@pytest.mark.parametrize("method", ["enqueue_many", "aenqueue_many", "enqueue_in", "aenqueue_in"])
def test_calls_that_are_not_in_a_list_get_the_fix(method):
    async def calls():
        yield call

    with closing(Dibs("memory://")) as app:
        call = app.task(name="nothing")(lambda: None).prepare()
        connection = [None] if method.endswith("_in") else []

        for given, fix in [(call, r"\[task\.prepare"), (calls(), "async for")]:
            with pytest.raises(TypeError, match=fix):
                asyncio.run(getattr(app, method)(*connection, given))
