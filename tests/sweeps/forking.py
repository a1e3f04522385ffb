"""Forks at many points, and prints those after which the parent or the child cannot work.

python -m tests.sweeps.forking URL python|c SEED END
"""

import ctypes
import faulthandler
import os
import signal
import sys
import threading
import traceback
from pathlib import Path

from dibs import StoreUnusable
from dibs.model.message import new_id
from tests.support.waiting import TIMEOUT, until
from tests.sweeps.calls import Shop, calls_of, points_of, run_until
from tests.sweeps.drawing import Draw

#: Together they open every connection and start every thread.
_FEW = ("enqueue", "enqueue_unique", "result", "watch", "first_use")


def fork_in_c() -> int:
    """Fork as uWSGI does, while all other threads sleep. Beside a running one, the child can hang in Python itself.

    A thread can wake at any time, so the child starts only when it is known that none did.
    """
    while True:
        until(_times_of_sleepers)
        if not (before := _times_of_sleepers()):
            continue
        reading, writing = os.pipe()
        if not (pid := ctypes.PyDLL(None).fork()):
            os.read(reading, 1)
            # The sweep's own threads wait for locks, which would crash Python. See "Limits on forks" in the manual.
            ctypes.pythonapi._PyParkingLot_AfterFork()
        elif _times_of_sleepers() == before:
            os.write(writing, b"!")
        else:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            pid = None
        os.close(reading)
        os.close(writing)
        if pid is not None:
            return pid


def _times_of_sleepers() -> list[str] | None:
    """Return how long each other thread has run so far, or None if one of them is running."""
    own = str(threading.get_native_id())
    others = [path for path in Path("/proc/self/task").iterdir() if path.name != own]
    try:
        times = [(path / "schedstat").read_text() for path in others]
        return None if any(") R " in (path / "stat").read_text() for path in others) else [own, *times]
    except OSError:  # a thread has ended
        return None


def use(shop: Shop) -> None:
    for _ in range(2):
        shop.check()
    shop.result()[0]()
    shop.watch()[0]()
    shop.aenqueue()[0]()


def survives(shop: Shop, fork, go_on=lambda: None, *, may_refuse: bool = False) -> bool:
    """Fork, and tell whether both processes work at once with different ids, and the parent after that."""
    reading, writing = os.pipe()
    pid = fork()
    if not pid:
        _be_child(shop, writing, may_refuse=may_refuse)
    os.close(writing)
    try:
        own = new_id()[15:]
        go_on()
        use(shop)
    finally:
        status = os.waitpid(pid, 0)[1]
    with os.fdopen(reading) as pipe:
        other = pipe.read()
    shop.check()
    return status == 0 and own != other


def _be_child(shop: Shop, writing: int, *, may_refuse: bool) -> None:
    signal.alarm(int(2 * TIMEOUT))
    faulthandler.register(signal.SIGALRM, chain=True)
    os.write(writing, new_id()[15:].encode())
    try:
        use(shop)
        shop.app.close()
    except Exception as error:  # noqa: BLE001 -- the child must not return
        if not (may_refuse and isinstance(error, StoreUnusable) and "forked during a transaction" in str(error)):
            traceback.print_exc()
            os._exit(1)
    os._exit(0)


def survives_inside(shop: Shop, fork, name: str, point: int) -> str:
    """Fork while another thread is at a line of a call. Return its place if that does harm."""
    places, has_stopped, may_go_on = [], threading.Event(), threading.Event()
    call, _ = getattr(shop, name)()

    def stop(place: str) -> None:
        places.append(place)
        has_stopped.set()
        may_go_on.wait(TIMEOUT if fork is fork_in_c else 0.05)  # Python's fork may wait for this thread

    def run() -> None:
        run_until(call, point, stop)
        has_stopped.set()

    thread = threading.Thread(target=run)
    thread.start()
    has_stopped.wait()
    is_fine = survives(shop, fork, lambda: (may_go_on.set(), thread.join()), may_refuse=fork is fork_in_c)
    return "" if is_fine else f"inside {name} at {places}"


def main(url: str, kind: str, draw: Draw) -> None:
    fork = fork_in_c if kind == "c" else os.fork
    shop = Shop(url)
    failures = ["" if survives(shop, fork) else "before the first use"]
    for name, part in draw.split(calls_of(url) if draw.end else _FEW):
        points = points_of(getattr(shop, name))
        if (name, kind) == ("enqueue_in", "c") and url.startswith("sqlite"):
            points = []  # SQLite itself forbids this fork: the program's own transaction is open
        failures.append("" if survives(shop, fork) else f"after {name}")
        failures += [survives_inside(shop, fork, name, point) for point in part.cases(name, points, 1)]
    print(*filter(None, failures), sep="\n", end="")


if __name__ == "__main__":
    main(*sys.argv[1:3], Draw.parse(*sys.argv[3:]))
