"""Runs an experiment in a fork that is killed afterwards, with all that it has started. Linux only."""

import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from os import close, read, waitpid  # bound, like `poll`, before gevent can patch them
from typing import NoReturn

from dibs.system.parent import die_with_parent

#: A write of up to this size arrives in one piece.
_ANSWER_BYTES = 512

if sys.platform == "linux":
    from os import fork
    from select import poll

    def try_in_fork(experiment: Callable[[int], object], timeout: float) -> str:
        """Return the experiment's text for `answer_experiment`, or why there is none. Its output is dropped."""
        ours, theirs = os.pipe()
        waiting = poll()
        waiting.register(ours)
        try:
            if not (pid := fork()):
                _run(experiment, theirs)
        finally:
            close(theirs)
        try:
            if not waiting.poll(timeout * 1000):
                return f"no end after {timeout:.0f} s"
            answer = read(ours, _ANSWER_BYTES)
            return answer.decode(errors="replace").strip() if answer else "the process died"
        finally:
            close(ours)
            for kill in (os.kill, os.killpg):
                with suppress(ProcessLookupError):
                    kill(pid, signal.SIGKILL)
            with suppress(ChildProcessError):  # the program ignores SIGCHLD, or reaps all its children
                waitpid(pid, 0)

    def _run(experiment: Callable[[int], object], descriptor: int) -> NoReturn:
        try:
            os.setsid()
            die_with_parent()
            os.set_inheritable(descriptor, True)
            nothing = os.open(os.devnull, os.O_WRONLY)
            os.dup2(nothing, 1)
            os.dup2(nothing, 2)
            experiment(descriptor)
        finally:
            os._exit(0)

    def start_program(command: list[str], environment: Mapping[str, str]) -> NoReturn:
        """Replace the fork by a program, which keeps the descriptor for the answer."""
        os.execve(command[0], command, environment)  # noqa: S606

else:

    def try_in_fork(experiment: Callable[[int], object], timeout: float) -> str:
        """Not available."""
        raise NotImplementedError

    def start_program(command: list[str], environment: Mapping[str, str]) -> NoReturn:
        """Not available."""
        raise NotImplementedError


def answer_experiment(descriptor: int, answer: str) -> NoReturn:
    """End an experiment with this answer."""
    os.write(descriptor, f"{answer}\n".encode(errors="replace")[:_ANSWER_BYTES])
    os._exit(0)
