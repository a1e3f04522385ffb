"""A worker's death is in the log of another worker."""

import re
import signal
from contextlib import ExitStack, closing

import pytest

from tests.support.rabbitmq.permissions import documented_user
from tests.support.waiting import until
from tests.support.workers import Worker
from tests.support.worlds_rabbitmq import RabbitWorld


@pytest.mark.parametrize("shared_world", ["postgres", "rabbitmq"], indirect=True)
def test_each_death_is_logged_once_and_a_stop_is_not(shared_world, tmp_path):
    """On SQLite, a death is logged only if the worker held jobs."""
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


def test_the_documented_permissions_suffice_to_log_a_death(rabbit_node, tmp_path):
    with ExitStack() as stack:
        world = stack.enter_context(closing(RabbitWorld(rabbit_node)))

        def start(name, url, declare):
            app = f"dibs.Dibs({url!r}, namespace={world.namespace!r}, declare={declare})"
            (tmp_path / f"{name}.py").write_text(f"import dibs\napp = {app}\n@app.task(name='rest')\ndef rest(): ...")
            return stack.enter_context(Worker(name, "-p", "1", directory=tmp_path, env={}, cwd=tmp_path)).wait_ready()

        killed = start("owner", world.url, True)
        survivor = start("guest", stack.enter_context(documented_user(rabbit_node, world, "Worker")), False)
        ledger = world.open().ledger
        until(lambda: len(ledger.workers()) == 2)
        killed.kill()

        until(lambda: re.search(rf"A worker died.* pid={killed.pid}", survivor.log))
