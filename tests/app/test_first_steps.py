"""The mistakes of a new user get a message that says what to do."""

import importlib.metadata
import re
import shlex
import subprocess
import sys

import pytest

import dibs
from dibs import AppNotFound, BadArguments, Dibs
from dibs.worker.loading import load_app

SOURCE = """\
from dibs import Dibs
app = Dibs({url!r})
@app.task({options})
def add(a: int, b: int): return a + b

if __name__ == "__main__": add.enqueue(1, 2); add.using(priority=1).enqueue(1, 2); app.close()

"""


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DIBS_URL", raising=False)


def python(*arguments, typed=""):
    return subprocess.run([sys.executable, *arguments], input=typed, capture_output=True, text=True, check=True)


@pytest.mark.parametrize(
    ("code", "error", "advice"),
    [
        ("add.enqueue(1, delay=5)", BadArguments, "using(delay=...)"),
        ("add.enqueue(1, 2, job_timeout=5)", BadArguments, "@app.task(timeout=...)"),
        ("add.send(1, 2)", AttributeError, "task.enqueue(...)"),
        ("add.send_with_options((1, 2))", AttributeError, "using(delay=5)"),
        ("add.defer(a=1, b=2)", AttributeError, "task.enqueue(...)"),
        ("add.defer_async(a=1, b=2)", AttributeError, "await task.aenqueue(...)"),
        ("add.kiq(1, 2)", AttributeError, "await task.aenqueue(...)"),
        ("add.kicker()", AttributeError, "using(delay=5).aenqueue(...)"),
        ("app.enqueue_job('add', 1, 2)", AttributeError, "await task.aenqueue(...)"),
        ("app.control.flows(state='stalled')", TypeError, "Use status=."),
        ("app.control.aflows(state='stalled').send(None)", TypeError, "Use status=."),
        ("app.control.purge('default', status='delayed')", TypeError, "Use state=."),
        ("add.delay_on_commit(1, 2)", AttributeError, "waits for the commit"),
        ("app.task(base=object)", TypeError, "@app.around"),
        ("app.Task", AttributeError, "@app.around"),
        ("app.control.revoke('a')", AttributeError, "app.control.cancel(id)"),
        ("app.control.inspect()", AttributeError, "app.control.workers()"),
        ("add.using(countdown=5)", TypeError, "using(delay=...)"),
        ("add.enqueue(1, 2).get()", AttributeError, "job.result("),
        ("app.task(max_retries=3)", TypeError, "(retries=...)"),
        ("app.consumer('q', max_retries=3)", TypeError, "(retries=...)"),
        ("app.task(queue='q', bind=True)", TypeError, "'bind'. Instead of bind=, use dibs.current_job()"),
        ("app.enqueue(add, 1, 2)", AttributeError, "task.enqueue(...)"),
        ("Dibs('tasks', broker='memory://')", TypeError, "Dibs(url)"),
        ("add.nothing", AttributeError, "'Task' object has no attribute 'nothing'"),
    ],
)
def test_a_habit_from_another_queue_names_the_dibs_way(code, error, advice):
    app = Dibs("memory://")
    add = app.task(name="add")(lambda a, b: a + b)

    with pytest.raises(error, match=re.escape(advice)):
        exec(code, {"app": app, "add": add, "Dibs": Dibs})


def test_a_parameter_of_the_task_is_not_taken_for_an_option():
    task = Dibs("memory://").task(name="wait")(lambda what, delay: None)

    with pytest.raises(BadArguments, match=r"'what'\.$"):
        task.enqueue(delay=5)


@pytest.mark.parametrize("flag", ["-i", "-"])
def test_a_task_that_was_typed_into_python_gets_one_warning(flag):
    ran = python("-W", "always", flag, typed=SOURCE.format(url="sqlite:///q.db", options=""))

    assert ran.stderr.count("no worker can import it") == 1


@pytest.mark.parametrize("variables", [{}, {"__file__": "notebook.py"}])
def test_a_task_from_a_notebook_cell_gets_a_warning(variables):
    cell = compile(SOURCE.format(url="sqlite:///q.db", options=""), "ipykernel_7/1234.py", "exec")

    with pytest.warns(UserWarning, match="no worker can import it"):
        exec(cell, {"__name__": "__main__", **variables})


@pytest.mark.parametrize(("url", "options"), [("memory://", ""), ("sqlite:///q.db", "name='shop.add'")])
def test_an_interactive_task_that_needs_no_import_gets_no_warning(url, options, recwarn):
    exec(SOURCE.format(url=url, options=options), {"__name__": "__main__"})

    assert not [warning for warning in recwarn if warning.category is UserWarning]


@pytest.mark.parametrize(("file", "app"), [("job.py", "job:app"), ("my scripts/job.py", "my scripts/job.py:app")])
def test_the_worker_that_a_first_script_suggests_runs_its_jobs(tmp_path, file, app):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).write_text(SOURCE.format(url=None, options=""))

    (warning,) = python(file).stderr.splitlines()
    words = shlex.split(warning.rpartition(": ")[2])
    python("-m", *words, "--burst", "-p", "1")

    assert words == ["dibs", "worker", app]
    assert python("-m", "dibs", "jobs", "--json", "--app", app).stdout.count('"done"') == 2


@pytest.mark.parametrize("place", ["dibs", "dibs:app", "dibs.py:app"])
def test_a_file_called_dibs_is_named_as_the_cause(tmp_path, monkeypatch, place):
    (tmp_path / "dibs.py").write_text(SOURCE.format(url=None, options=""))
    monkeypatch.setattr(sys, "path", list(sys.path))

    with pytest.raises(AppNotFound, match=r"dibs\.py.*Rename"):
        load_app(place)


def test_the_package_has_its_version():
    assert dibs.__version__ == importlib.metadata.version("dibs")
