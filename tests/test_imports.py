"""What producers and workers import. A module that a process never uses costs it time and memory."""

import subprocess
import sys

import pytest

#: Takes megabytes, and nothing of a worker that runs plain functions and serves no metrics needs it.
LARGE = {"asyncio", "http.server", "email", "html", "ssl", "multiprocessing"}
NOT_FOR_PRODUCERS = {"consumer", "transitions", "gate", "reconciling", "admin", "move_contract", "diagnostics"}
DRIVERS = {"sqlite3", "pika", "dibs.brokers.sqlite", "dibs.brokers.rabbitmq.amqp"}


def _modules_after(code: str) -> set[str]:
    ran = subprocess.run(
        [sys.executable, "-c", f"{code}\nimport sys; print(*sys.modules)"], capture_output=True, text=True, check=True
    )
    return set(ran.stdout.split())


@pytest.mark.parametrize(
    "enqueue",
    [
        "task.enqueue()",
        "task.using(delay=5, tags={'shop': 1}, timeout=9).enqueue()",
        "app.enqueue_many([task.prepare(), task.prepare()])",
        "app.enqueue_in(sqlite3.connect(path), [task.prepare()])",
    ],
)
def test_a_producer_of_plain_jobs_loads_nothing_of_workers_or_operators(tmp_path, enqueue):
    made = f"path = {str(tmp_path / 'jobs.db')!r}; open(path, 'w'); app = dibs.Dibs('sqlite:///' + path)"
    modules = _modules_after(f"import dibs, sqlite3\n{made}\n@app.task(name='t')\ndef task(): ...\n{enqueue}")

    ours = [name for name in modules if name.startswith("dibs.")]
    assert [name for name in ours if NOT_FOR_PRODUCERS.intersection(name.split("."))] == []
    assert len(ours) <= 143


WITHOUT_IMPORTS = """
import dibs, sys
import gc  # for the exit handler of weakref, which normally runs while imports still work
app = dibs.Dibs({url!r})
plain = app.task(name="plain")(lambda: None)
task = app.task(name="other", {options})(lambda: None)
plain.using(id="first").enqueue()
sys.meta_path.clear()  # as for a finalizer while Python shuts down
try:
    task.using({call}).enqueue()
    print("stored", end="")
except dibs.JobExists:
    print("taken", end="")
"""


@pytest.mark.parametrize(
    ("options", "call", "expected"),
    [
        ("", "delay=5, tags={'shop': 1}", "stored"),
        ("", "id='first'", "taken"),
        ("unique=True", "", "stored"),
        ("limit=dibs.Limit('api', running=1)", "", "stored"),
    ],
)
def test_after_one_enqueue_no_other_kind_needs_an_import(tmp_path, options, call, expected):
    program = WITHOUT_IMPORTS.format(url=f"sqlite:///{tmp_path}/jobs.db", options=options, call=call)

    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert (ran.stdout, ran.stderr) == (expected, "")


AT_EXIT = """
import dibs
app = dibs.Dibs("sqlite:///jobs.db")
task = app.task(name="t", {options})(lambda number: None)
{before}

class Buffer:
    def __del__(self):
        {call}
        print("stored", end="")

buffer = Buffer()  # when Python finalizes it, not even a loaded module can be imported
"""


@pytest.mark.parametrize(
    ("options", "before", "call"),
    [
        ("", "app.control.queues()", "task.enqueue(1)"),
        ("", "task.enqueue(0)", "app.enqueue_many([task.using(delay=5, tags={'shop': 1}).prepare(1)])"),
        ("unique=True", "task.enqueue(0)", "task.enqueue(1)"),
    ],
)
def test_a_finalizer_can_enqueue_when_python_exits(tmp_path, options, before, call):
    program = AT_EXIT.format(options=options, before=before, call=call)

    ran = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=True)

    assert (ran.stdout, ran.stderr) == ("stored", "")


@pytest.mark.parametrize("url", ["sqlite:///jobs.db", "amqp://guest:guest@localhost/%2F?heartbeat=5", "memory://"])
def test_an_executor_whose_tasks_hand_nothing_over_has_no_broker(url: str) -> None:
    made = f"app = dibs.Dibs({url!r}); app.use({url!r}, may_create=True)"
    modules = _modules_after(f"import dibs, dibs.worker.main, dibs.worker.executor.executor\n{made}")

    assert "dibs.worker.executor.pools.thread_pool" in modules
    assert modules & (LARGE | DRIVERS) == set()


def test_a_supervisor_that_serves_no_metrics_has_no_http_server() -> None:
    modules = _modules_after(
        "import dibs.cli.main, dibs.worker.supervisor.supervisor, dibs.worker.supervisor.reload, "
        "dibs.brokers.sql.broker, dibs.brokers.sqlite.engine"
    )

    assert "dibs.worker.supervisor.broker_client" in modules
    assert modules & (LARGE | {"pika"}) == set()
    assert not any(name.startswith("dibs.metrics") for name in modules)


def test_dibs_status_loads_nothing_that_changes_jobs(tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    _modules_after(f"import dibs; dibs.Dibs({url!r}).task(name='t')(lambda: None).enqueue()")

    modules = _modules_after(f"from dibs.cli.main import main; main(['status', '--url', {url!r}])")

    assert "dibs.operations.reports.stuck" in modules
    assert {"dibs.brokers.sql.transitions", "dibs.brokers.sql.job_table"} & modules == set()
    assert len([name for name in modules if name.startswith("dibs.")]) <= 200


def test_a_run_of_pytest_that_uses_no_sandbox_does_not_load_it(tmp_path):
    (tmp_path / "test_it.py").write_text("def test_it(): pass")

    modules = _modules_after(f"import pytest; assert not pytest.main([{str(tmp_path)!r}, '-p', 'no:asyncio'])")

    assert modules & {"dibs.pytest_plugin", "dibs.testing"} == {"dibs.pytest_plugin"}


READS_ALL_NAMES = """
import dibs, dibs.cli.main, dibs.testing, sys
seen = set()
while found := {name for name in sys.modules if name.startswith("dibs.")} - seen:
    seen |= found
    for module in map(sys.modules.get, found):
        for name in dir(module):
            getattr(module, name)
"""


def test_every_lazy_name_can_be_read_as_tools_such_as_freezegun_do():
    assert "dibs.brokers.rabbitmq.gate.leader.leader" in _modules_after(READS_ALL_NAMES)


FORK_DURING_IMPORT = """
import dibs, os, signal, sys, threading
dibs.Dibs("memory://")
is_importing, is_forking = threading.Event(), threading.Event()
os.register_at_fork(before=is_forking.set)

def pause(event, arguments):
    if event == "exec" and getattr(arguments[0], "co_filename", "").endswith("dibs/control.py"):
        is_importing.set()
        is_forking.wait()

sys.addaudithook(pause)
threading.Thread(target=lambda: dibs.Control).start()
is_importing.wait()
if not os.fork():
    signal.alarm(30)
    os._exit(dibs.Control.__name__ != "Control")
sys.exit(os.wait()[1])
"""


def test_a_fork_waits_for_the_import_of_a_public_name():
    assert subprocess.run([sys.executable, "-c", FORK_DURING_IMPORT], check=False).returncode == 0


def test_a_program_without_secrets_does_not_import_their_library():
    made = "app = dibs.Dibs('memory://'); task = app.task(name='t', unique=True, tags='a')(lambda a: [a])"
    run = "with dibs.testing.Sandbox() as sandbox: task.enqueue({'a': 1}); sandbox.drain()"
    modules = _modules_after(f"import dibs, dibs.testing, dibs.worker.main\n{made}\n{run}")

    assert modules & {"cryptography", "dibs.secret", "dibs.functions.secret_arguments"} == set()
