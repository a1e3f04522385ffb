"""An executor's line: what one thread has read is not waited for by another, whoever reads."""

import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from types import SimpleNamespace
from typing import Any, cast

import pytest

from dibs.model.message import Delivery, Message
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.frames import CancelRuns, Frame, Setup, Start, Starts, Stop, pack
from dibs.worker.supervisor.executors.handle import ExecutorHandle


class Supervisor:
    """The other end of a line."""

    def __init__(self) -> None:
        self._socket, theirs = socket.socketpair()
        reader, self._writer = os.pipe()
        os.set_blocking(reader, False)
        self.link = SupervisorLink(theirs.detach(), reader)
        self._reader = reader

    def send(self, *frames: Frame) -> None:
        self._socket.sendall(pack(frames))

    def permit(self, epoch: int) -> None:
        os.write(self._writer, bytes((epoch,)))

    def close(self) -> None:
        self._socket.close()
        self.link._socket.close()
        os.close(self._writer)
        os.close(self._reader)


@pytest.fixture
def supervisor() -> Iterator[Supervisor]:
    made = Supervisor()
    yield made
    made.close()


@pytest.fixture(autouse=True)
def impatience() -> Iterator[None]:
    """A wait that never ends is ended."""
    former = signal.signal(signal.SIGALRM, lambda *_: pytest.fail("it waits for what has come"))
    signal.alarm(10)
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, former)


def start(number: int) -> Start:
    return Start(number, 0, Message(body=b"", queue="q", id=str(number)))


def frame(number: int) -> Starts:
    return Starts(number, 0, [start(number).message])


def test_a_start_that_another_one_has_read_meanwhile_is_not_waited_for(supervisor: Supervisor) -> None:
    link = supervisor.link
    supervisor.permit(0)
    assert link.take() is None  # its frame is still on its way

    supervisor.send(frame(1))
    link.poll()  # another thread's task asks whether its job is lost
    link.wait()

    assert link.take() == start(1)


def test_a_start_that_another_one_has_read_before_its_permit_was_taken_is_not_waited_for(
    supervisor: Supervisor,
) -> None:
    link = supervisor.link
    assert link.take() is None

    supervisor.permit(0)
    supervisor.send(frame(1))
    link.poll()
    link.wait()

    assert link.take() == start(1)


def test_a_permit_is_there_before_its_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subprocess, "Popen", lambda *_, **__: SimpleNamespace(pid=0))
    child = ExecutorHandle(Setup("shop:app", None, 1))
    permits: list[bytes] = []

    def send(data: bytes) -> int:
        permits.append(os.read(child.link._permits, 9))
        return len(data)

    with closing(child), closing(child.link._socket):
        child.link._socket = cast("socket.socket", SimpleNamespace(send=send, close=lambda: None))
        child.start(iter([1]), [Delivery(message=start(1).message, receipt=None)])
        child.link.flush()

    assert permits == [b"\0"]  # the executor wakes up once, and begins


def test_a_stop_that_another_one_has_read_meanwhile_is_not_waited_for(supervisor: Supervisor) -> None:
    supervisor.send(Stop())
    supervisor.link.poll()

    supervisor.link.wait()

    assert supervisor.link.is_stopped


def test_whoever_reads_what_is_to_end_is_called_with_the_last_word(supervisor: Supervisor) -> None:
    link = supervisor.link
    seen: list[frozenset[int]] = []
    link.on_cancel = lambda: seen.append(link.cancelled)

    supervisor.send(CancelRuns([1]), frame(3), CancelRuns([1, 2]))
    link.poll()

    assert seen == [frozenset([1]), frozenset([1, 2])]


def test_descriptors_are_looked_for_until_the_first_job_has_come(
    supervisor: Supervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads: list[str] = []
    real = socket.recv_fds

    def count(*values: Any) -> Any:
        reads.append("with descriptors")
        return real(*values)

    monkeypatch.setattr(socket, "recv_fds", count)
    for number in range(3):
        supervisor.send(frame(number))
        supervisor.link.read()

    assert reads == ["with descriptors"]
