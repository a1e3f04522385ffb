"""Borrowing an idle event loop from another thread. No server is needed."""

from __future__ import annotations

import asyncio
import os
import queue
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from dibs.brokers.rabbitmq.amqp.loop import Loop
from tests.support.waiting import TIMEOUT, until


@pytest.fixture
def loop() -> Iterator[Loop]:
    """An idle loop without timers."""
    loop, is_started, is_over = Loop("test-loop"), threading.Event(), asyncio.Event()

    async def main() -> None:
        is_started.set()
        await is_over.wait()

    loop.start(main())
    assert is_started.wait(TIMEOUT)
    until(lambda: not loop._lender.lock.locked())
    yield loop
    loop.call_soon_threadsafe(is_over.set)
    loop.join(TIMEOUT)


def test_an_idle_loop_runs_a_callback_on_the_calling_thread(loop: Loop) -> None:
    seen = []

    loop.call(lambda: seen.append((threading.current_thread(), asyncio.get_running_loop(), loop.is_current)))

    assert seen == [(threading.current_thread(), loop, True)]
    assert not loop.is_current
    assert asyncio._get_running_loop() is None


def test_a_busy_loop_runs_callbacks_in_order_on_its_own_thread(loop: Loop) -> None:
    is_free, seen = threading.Event(), queue.SimpleQueue[object]()
    loop.call_soon_threadsafe(is_free.wait, TIMEOUT)

    for number in range(2):
        loop.call(lambda each: seen.put((each, threading.current_thread().name)), number)
    is_free.set()

    assert [seen.get(timeout=TIMEOUT) for _ in range(2)] == [(0, "test-loop"), (1, "test-loop")]


def test_a_nested_callback_runs_after_the_outer_one(loop: Loop) -> None:
    seen = queue.SimpleQueue[object]()

    def outer() -> None:
        loop.call(seen.put, "inner")
        seen.put("outer")

    loop.call(outer)

    assert [seen.get(timeout=TIMEOUT) for _ in range(2)] == ["outer", "inner"]


@pytest.mark.parametrize("kind", ["soon", "timer", "writer"])
def test_the_loop_wakes_for_work_that_a_borrower_schedules(loop: Loop, kind: str) -> None:
    has_run = threading.Event()
    ours, _ = map(loop.resources.enter_context, socket.socketpair())

    def on_writable() -> None:
        loop.remove_writer(ours)
        has_run.set()

    schedule: dict[str, Callable[[], object]] = {
        "soon": lambda: loop.call_soon(has_run.set),
        "timer": lambda: loop.call_later(0.01, has_run.set),
        "writer": lambda: loop.add_writer(ours, on_writable),
    }

    loop.call(schedule[kind])

    assert has_run.wait(TIMEOUT)


def test_an_error_goes_to_the_handler_of_the_loop_and_frees_it(loop: Loop) -> None:
    errors, seen = list[object](), list[int]()
    loop.set_exception_handler(lambda _, context: errors.append(type(context["exception"])))

    loop.call(int, "x")
    loop.call(seen.append, 1)

    assert (errors, seen) == ([ValueError], [1])


def test_another_process_does_not_borrow_the_loop(loop: Loop) -> None:
    seen = queue.SimpleQueue[object]()
    loop._pid = os.getpid() + 1  # as after a fork

    loop.call(lambda: seen.put(threading.current_thread().name))

    assert seen.get(timeout=TIMEOUT) == "test-loop"
