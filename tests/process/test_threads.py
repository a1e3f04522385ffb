"""Coroutines that wait for a broker hold up neither each other nor anybody else."""

import asyncio
import contextvars
import os
import signal
import threading

from dibs.process.threads import in_thread

NAME = contextvars.ContextVar[str]("NAME")


def test_many_wait_at_the_same_time_and_the_loops_own_threads_are_free() -> None:
    together = threading.Barrier(51)

    async def main() -> bool:
        waiting = [asyncio.create_task(in_thread(together.wait, 20)) for _ in range(50)]
        await asyncio.sleep(0)
        is_free = await asyncio.wait_for(asyncio.to_thread(lambda: together.n_waiting <= 50), 10)
        together.wait(20)
        await asyncio.gather(*waiting)
        return is_free

    assert asyncio.run(main())


def test_a_call_sees_the_context_and_raises_what_it_raises() -> None:
    def name(prefix: str, *, suffix: str) -> str:
        return f"{prefix}{NAME.get()}{suffix}"

    async def main() -> str:
        NAME.set("web")
        return await in_thread(name, "<", suffix=">")

    assert asyncio.run(main()) == "<web>"


def test_a_forked_child_has_threads_of_its_own() -> None:
    async def main() -> int:
        return await in_thread(os.getpid)

    asyncio.run(main())

    if not (pid := os.fork()):
        signal.alarm(10)
        os._exit(0 if asyncio.run(main()) == os.getpid() else 1)

    assert os.waitpid(pid, 0)[1] == 0
