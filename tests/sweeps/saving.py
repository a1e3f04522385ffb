"""A run with a checkpoint, as in an executor. The program prints the lines of a save at which a fork does harm.

python -m tests.sweeps.saving python|c SEED END
"""

import functools
import os
import signal
import sys
import threading

from dibs import Checkpoint, Dibs, UsageError
from dibs.app import make_runner
from dibs.model.checkpoints import read_saved
from dibs.model.headers import CHECKPOINT
from dibs.worker.executor.runs.alarms import Alarms
from dibs.worker.executor.runs.progress import ProgressSender
from dibs.worker.executor.runs.run_wrapper import ExecutorWatch
from tests.support.waiting import TIMEOUT, until
from tests.sweeps.calls import points_of, run_until
from tests.sweeps.drawing import Draw
from tests.sweeps.forking import fork_in_c

app = Dibs("memory://")


@app.task(name="work")
def work(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
    """A task that no worker runs."""


class FakeLink:
    """Stands for the socket to the supervisor."""

    must_interrupt, lost = False, frozenset()

    def __init__(self):
        self.headers = []

    def send(self, frame):
        self.headers.append(frame.note.checkpoint)

    def poll(self):
        pass


class Saves:
    """Each method in `CALLS` begins a run, and returns a save of it."""

    CALLS = ("first", "deferred")

    def __init__(self):
        self._alarms = Alarms()
        self._alarms.set(0, int)  # starts its thread

    def first(self):
        """This save is sent at once."""
        self._link = link = FakeLink()
        call = make_runner(app).begin(work.prepare().message)
        call.saver.watch = ExecutorWatch(link, ProgressSender(link, self._alarms), 1, call.message)
        self.last = call.kwargs["last"]
        return functools.partial(self.last.save, 1), []

    def deferred(self):
        """This save is left to an alarm."""
        self.first()[0]()
        return functools.partial(self.last.save, 2), []

    def save_and_wait(self, *values):
        """Save the values, and wait until the last one is sent. The run does not end, which would send it too."""
        for value in values:
            self.last.save(value)
        until(lambda: self._sent()[-1:] == [values[-1]], within=TIMEOUT / 4)
        assert self._sent() == sorted(self._sent())

    def _sent(self):
        return [int(bytes(read_saved({CHECKPOINT: each}).values["last"])) for each in self._link.headers]


def survives_inside(saves, fork, name, point):
    """Fork while another thread is at a line of a save. The child's save must be refused, and the parent's sent."""
    has_stopped, may_go_on = threading.Event(), threading.Event()
    call, _ = getattr(saves, name)()

    def run():
        run_until(call, point, lambda _: (has_stopped.set(), may_go_on.wait(TIMEOUT if fork is fork_in_c else 0.05)))
        has_stopped.set()

    thread = threading.Thread(target=run)
    thread.start()
    has_stopped.wait()
    if not (pid := fork()):
        signal.alarm(int(TIMEOUT))
        try:
            saves.last.save(9)
        except UsageError:
            os._exit(0)
        finally:
            os._exit(1)
    may_go_on.set()
    thread.join()
    saves.save_and_wait(3)
    return os.waitpid(pid, 0)[1] == 0


def main(kind, draw):
    saves, fork = Saves(), fork_in_c if kind == "c" else os.fork
    for name, part in draw.split(saves.CALLS):
        for point in part.cases(name, points_of(getattr(saves, name)), 10):
            if not survives_inside(saves, fork, name, point):
                print(name, point)


if __name__ == "__main__":
    main(sys.argv[1], Draw.parse(*sys.argv[2:]))
