"""Lets `dibs chaos` kill and restart servers that this process owns."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from dibs.tools.chaos.tasks import NAMESPACE


@contextmanager
def kill_options(url, choose_node, directory, *, after_start=lambda: None):
    """Yield the options with which `dibs chaos` kills the node that `choose_node()` returns."""
    kill, start, over = directory / "kill", directory / "start", threading.Event()

    def wait_for(request):
        while not over.wait(0.05):
            if request.exists():
                return True
        return False

    def serve():
        while wait_for(kill):
            try:
                node = choose_node()
                node.kill()
            finally:
                kill.unlink()
            if wait_for(start):
                start.unlink()
                node.start()
                after_start()

    with ThreadPoolExecutor(1, thread_name_prefix="keeper") as pool:
        serving = pool.submit(serve)
        try:
            yield [
                *("--url", url),
                *("--kill-broker", f"touch {kill}; while [ -e {kill} ]; do sleep 0.05; done"),
                *("--start-broker", f"touch {start}"),
            ]
        finally:
            over.set()
            serving.result()


def gate_leader(cluster):
    """Return the node that leads the queue by which the gate's owner is elected."""
    return cluster.leader(f"{NAMESPACE}.dibs.gate.reports")
