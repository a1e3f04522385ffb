"""The example programs for psql, Node and Go enqueue a job on PostgreSQL, and report how it ended."""

import contextlib
import json
import os
import subprocess

import pytest

from dibs import Dibs
from tests.interop.conftest import EXAMPLES, build_go, node_command
from tests.support.postgres_node import programs
from tests.support.waiting import until
from tests.support.workers import Worker

#: It has the special characters of SQL, psql, the shell, printf and JSON.
TEXT = "'); SELECT 1/0; -- \"Málaga\" 🦆 a|b $1 $$ $(false) `false` :'id' \\q \\n %s\n\tend"


@pytest.fixture(scope="session", params=["psql", "node", "go"])
def program(request, tmp_path_factory):
    """The command of each language in turn."""
    folder, directory = EXAMPLES / "postgresql", tmp_path_factory.mktemp(request.param)
    match request.param:
        case "node":
            return node_command(folder / "run_job.mjs", directory)
        case "go":
            return [build_go(directory, folder / "run_job.go")]
        case _:
            return [folder / "run_job.sh"]


@pytest.fixture
def app(postgres_world):
    """An app on a database that has dibs' schema."""
    with contextlib.closing(Dibs(postgres_world.url)) as made:
        made.broker.queues()
        yield made


@pytest.fixture
def worker(postgres_world, tmp_path):
    env = {"DIBS_URL": postgres_world.url}
    with Worker("tests.interop.result_tasks:app", "-p", "1", directory=tmp_path / "logs", env=env) as started:
        yield started.wait_ready()


@pytest.fixture
def start(program, postgres_world):
    """A function that starts the program with the given arguments."""
    env = {
        **os.environ,
        "DATABASE_URL": f"{postgres_world.url}?sslmode=disable",
        "PATH": f"{programs()}:{os.environ['PATH']}",
    }
    with contextlib.ExitStack() as stack:

        def start_program(*arguments):
            process = subprocess.Popen(
                [*program, *arguments], env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, encoding="utf-8"
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start_program


def outcome(process):
    """Wait for the program, and return its exit code, output and errors."""
    output, errors = process.communicate(timeout=60)
    return process.returncode, output, errors


def test_any_text_and_a_large_integer_come_back_in_the_result(worker, start):
    arguments = {"text": TEXT, "number": 2**53 + 1}

    code, output, errors = outcome(start("echo", json.dumps(arguments, ensure_ascii=False)))

    assert (code, errors) == (0, "")
    assert json.loads(output) == arguments


def test_any_text_in_the_name_of_a_task_stays_data(worker, start):
    assert outcome(start("it's $1; -- :'task' \\ 🦆")) == (0, '"found"\n', "")


def test_a_private_job_succeeds_without_a_result(worker, start):
    assert outcome(start("private")) == (0, "\n", "")


def test_a_dead_job_fails_the_program_with_its_reason_and_error(worker, app, start):
    code, output, errors = outcome(start("fail", json.dumps({"text": TEXT})))

    (letter,) = app.broker.dead("default", limit=10)
    assert (code, output) == (1, "")
    assert f" is dead: {letter.reason}: " in errors
    assert f"ValueError: {TEXT}" in errors


def test_a_job_that_is_not_kept_fails_the_program_as_unknown(worker, start):
    code, output, errors = outcome(start("forgotten"))

    assert (code, output) == (1, "")
    assert errors.endswith(" is unknown\n")


def test_without_a_worker_the_program_warns_and_waits_until_the_job_is_cancelled(app, postgres_world, start):
    process = start("echo")
    until(lambda: postgres_world.sql("SELECT id FROM dibs.dibs_calls"))
    [(job_id,)] = postgres_world.sql("SELECT id FROM dibs.dibs_calls")

    app.job(job_id).cancel()

    code, output, errors = outcome(process)
    assert (code, output) == (1, "")
    assert 'no worker has registered the task "echo"' in errors
    assert errors.endswith(f"job {job_id} is cancelled\n")


def test_refused_arguments_fail_the_program_with_the_cause(app, start):
    code, output, errors = outcome(start("echo", '["Ada"]'))

    assert (code, output) == (1, "")
    assert "the arguments must be a JSON object" in errors
