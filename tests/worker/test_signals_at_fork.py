"""A task's forked child gets each stop signal, however early it is sent, and a fork changes no signal mask."""

import signal

import pytest

from tests.worker.conftest import MODES

#: Python imports this before dibs, so the signal reaches a child before any code of dibs has run there.
SITE = """
import os, signal

signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may have been started by nohup
early = []
os.register_at_fork(after_in_child=lambda: [os.kill(os.getpid(), number) for number in early])
"""


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("options", [(), ("--preload",)], ids=["imported", "preloaded"])
def test_a_stop_signal_ends_a_child_that_has_only_just_been_forked(project, mode, options):
    (project.folder / "sitecustomize.py").write_text(SITE)
    source = """
        import sitecustomize

        @task
        def split(number):
            sitecustomize.early[:] = [number]
            if not (pid := os.fork()):
                os._exit(0)
            return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    """
    project.write(source, mode)

    with project.worker(*options, PYTHONPATH=str(project.folder)):
        codes = [project.call("split", number) for number in (signal.SIGTERM, signal.SIGHUP)]

    assert codes == [-signal.SIGTERM, -signal.SIGHUP]


def test_threads_that_fork_at_once_keep_their_signal_masks_and_pass_them_on(project):
    project.write("""
        from concurrent.futures import ThreadPoolExecutor

        def mask():
            return sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ()))

        def keeps(wanted):
            signal.pthread_sigmask(signal.SIG_SETMASK, wanted)
            if not (pid := os.fork()):
                os._exit(mask() != wanted)
            return os.waitpid(pid, 0)[1] == 0 and mask() == wanted

        @task
        def split():
            with ThreadPoolExecutor(4) as pool:
                return list(pool.map(keeps, [[], [signal.SIGTERM], [signal.SIGHUP]] * 10))
    """)
    job = project.enqueue("split")

    log = project.burst()

    assert job.result(0) == [True] * 30
    assert "signal mask" not in log


def test_a_fork_does_not_undo_a_mask_that_a_c_library_has_set(project):
    project.write("""
        import ctypes

        @task
        def split():
            ctypes.CDLL(None).sighold(signal.SIGUSR1)
            os.waitpid(os.fork() or os._exit(0), 0)

        @task
        def is_held():
            return signal.SIGUSR1 in signal.pthread_sigmask(signal.SIG_BLOCK, ())
    """)

    with project.worker():
        project.call("split")

        assert project.call("is_held")


def test_an_interruption_at_any_line_of_a_fork_leaves_no_signal_blocked(project):
    project.write("""
        def is_interrupted_at(step):
            def trace(frame, *_):
                nonlocal step
                step -= frame.f_globals["__name__"] == "dibs.system.posix.signals"
                if step < 0:
                    raise KeyboardInterrupt
                return trace

            sys.settrace(trace)
            pid = os.fork() or os._exit(0)
            sys.settrace(None)
            os.waitpid(pid, 0)
            return step < 0

        @task
        def split():
            blocked = []
            while is_interrupted_at(len(blocked)):
                blocked.append(signal.SIGTERM in signal.pthread_sigmask(signal.SIG_SETMASK, ()))
            return blocked
    """)

    with project.worker():
        assert set(project.call("split")) == {False}
