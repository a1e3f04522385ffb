"""A worker's death is in the log of another worker."""

import re
import signal
from contextlib import ExitStack

import pytest

from tests.support.waiting import until
from tests.support.workers import Worker


@pytest.mark.long
def test_each_death_is_logged_once_and_a_stop_is_not(shared_world, tmp_path):
    if shared_world.name == "sqlite":
        pytest.skip("On SQLite, a death is logged only if the worker held jobs.")
    options = f"{shared_world.url!r}, namespace={getattr(shared_world, 'namespace', '')!r}"
    (tmp_path / "shop.py").write_text(f"import dibs\napp = dibs.Dibs({options})\n@app.task\ndef rest(): ...")
    with ExitStack() as stack:
        stopped, first, second, *others = (
            stack.enter_context(Worker("shop:app", "-p", "1", directory=tmp_path, env={}, cwd=tmp_path)).wait_ready()
            for _ in range(5)
        )
        ledger = shared_world.open().ledger
        until(lambda: len(ledger.workers()) == 5)

        def logged():
            logs = "".join(worker.log for worker in (first, second, *others))
            return sorted(map(int, re.findall(r"A worker died.* pid=(\d+)", logs)))

        stopped.signal(signal.SIGTERM)
        stopped.wait()
        first.kill()
        until(lambda: first.pid in logged())
        second.kill()
        until(lambda: second.pid in logged())

        assert logged() == sorted([first.pid, second.pid])
