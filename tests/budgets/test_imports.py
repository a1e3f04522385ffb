"""What programs load: what is imported for nothing takes memory and time on every start."""

import re
import signal
import subprocess
import sys
from importlib import import_module

import pytest

from dibs.brokers.url import scheme_of
from dibs.model.message import new_id
from tests.budgets.programs import PRODUCER, WORKER, environment
from tests.support.waiting import until
from tests.support.workers import ROOT, Worker
from tests.support.worlds import World

#: What no worker needs, and what only those of another broker do.
_NEEDLESS = {"email", "http", "importlib.metadata", "multiprocessing", "tempfile", "zipfile"}
_OTHERS = {
    "sqlite": {"asyncio", "pika", "psycopg", "ssl"},
    "postgres": {"pika", "sqlite3", "dibs.brokers.sqlite"},
    "rabbitmq": {"sqlite3", "dibs.brokers.sqlite"},
}
#: What a driver loads by itself.
_OF_THE_DRIVER = {"postgres": {"email", "importlib.metadata", "tempfile", "zipfile"}}
_SLOW_APP = "import time; time.sleep(3600)"


def test_who_registers_no_function_loads_nothing_that_looks_into_them() -> None:
    """That takes `inspect`: a sixth of the time of `import dibs`, for a supervisor and most of the command line."""
    script = "import sys, dibs; dibs.Dibs('memory://'); print(*sys.modules)"

    ran = subprocess.run([sys.executable, "-c", script], check=True, capture_output=True, text=True)

    loaded = set(ran.stdout.split())
    assert "dibs.app" in loaded
    assert {"dibs.functions.signature", "dibs.execution.lifespan"} & loaded == set()


def test_a_worker_loads_nothing_that_its_broker_does_not_need(shared_world: World) -> None:
    variables = environment(shared_world, new_id())
    subprocess.run([*PRODUCER, "one", "1"], env=variables, cwd=ROOT, check=True)

    ran = subprocess.run(
        WORKER,
        env={**variables, "PYTHONPROFILEIMPORTTIME": "1"},
        cwd=ROOT,
        check=True,
        capture_output=True,
        text=True,
    )

    loaded = {line.rpartition("|")[2].strip() for line in ran.stderr.splitlines() if line.startswith("import time:")}
    assert "dibs.worker.supervisor.supervisor" in loaded
    needless = _NEEDLESS - _OF_THE_DRIVER.get(shared_world.name, set())
    assert (needless | _OTHERS[shared_world.name]) & loaded == set()


def test_a_worker_imports_its_broker_while_the_app_is_imported(shared_world, tmp_path):
    for name in scheme_of(shared_world.url).worker_modules:  # a worker would ignore a wrong name
        import_module(name)
    (tmp_path / "slow.py").write_text(_SLOW_APP)
    variables = {"DIBS_URL": shared_world.url, "PYTHONPROFILEIMPORTTIME": "1"}

    with Worker("slow:app", "-p", "1", directory=tmp_path / "logs", env=variables, cwd=tmp_path) as worker:
        until(lambda: re.search(r" dibs[.]brokers[.]\S+[.]consumer[.]", worker.log))

        assert "worker ready" not in worker.log


def test_a_stop_signal_does_not_wait_for_that_import(tmp_path):
    (tmp_path / "slow.py").write_text(_SLOW_APP)
    (tmp_path / "psycopg.py").write_text(f"open('importing', 'w').close(); {_SLOW_APP}")
    variables = {"DIBS_URL": "postgresql://unused/db", "PYTHONPATH": str(tmp_path)}

    with Worker("slow:app", "--grace", "0", directory=tmp_path / "logs", env=variables, cwd=tmp_path) as worker:
        until((tmp_path / "importing").exists)
        worker.signal(signal.SIGTERM)

        assert worker.wait() == 0


@pytest.mark.parametrize("url", ["nonsense", "postgresql://unused/db"])
def test_a_url_that_the_app_overrides_needs_neither_sense_nor_a_working_driver(url, tmp_path):
    (tmp_path / "psycopg.py").write_text("raise OSError('no libpq')")
    (tmp_path / "own.py").write_text("import dibs; app = dibs.Dibs('sqlite:///own.db'); app.queue('a')")
    variables = {"DIBS_URL": url, "PYTHONPATH": str(tmp_path)}

    with Worker("own:app", "--burst", directory=tmp_path / "logs", env=variables, cwd=tmp_path) as worker:
        assert worker.wait() == 0
