"""`dibs job --follow`."""

import json
import subprocess
from contextlib import closing, contextmanager

import pytest

from dibs import Secret, Stream
from tests.cli.conftest import DIBS
from tests.support.secret_keys import NEW
from tests.support.streams import run, say, scripted

MIXED = Stream[str | dict[str, int]]("mixed")


@pytest.fixture
def app(shell):
    with closing(shell.open()) as made:
        yield made


@contextmanager
def following(shell, job, *words):
    command = [*DIBS, "job", job.id, "--follow", *words]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=shell.directory, env=shell.env, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def test_it_prints_each_item_at_once_and_says_what_a_later_run_replaces(shell, app):
    job, run_next = scripted(app, "abc", "abxy", "z")
    outputs = [
        "==> words <==\nabc",
        "\n==> words: a later run has replaced all after the first 2 of its items <==\nxy",
        "\n==> words: a later run has replaced all of its items <==\nz\n",
    ]

    with following(shell, job) as process:
        for output in outputs:
            run_next()
            assert process.stdout.read(len(output)) == output

        assert (process.stdout.read(), process.stderr.read(), process.wait()) == ("", "dibs: The job is done.\n", 0)


def test_json_has_a_line_for_each_chunk_and_then_the_status(shell, app):
    job, run_next = scripted(app, ["a", "\x1b\u2028ü"], ["a"])

    with following(shell, job, "--json") as process:
        run_next()
        lines = [process.stdout.readline()]
        run_next()
        lines += process.stdout

    assert "".join(lines).isascii()
    assert list(map(json.loads, lines)) == [
        {"stream": "words", "start": 0, "items": ["a", "\x1b\u2028ü"]},
        {"stream": "words", "start": 1, "items": []},
        {"status": "done"},
    ]


def test_it_prints_all_streams_of_a_dead_job_without_codes_and_secrets(shell, app, monkeypatch):
    monkeypatch.setenv("DIBS_SECRET_KEYS", NEW)

    def write():
        say("\x1b[2J", "")
        for item in ("one", "", {"page": 1}, {"page": 2}, "two"):
            MIXED.write(item)
        Stream[Secret[str]]("keys").write(Secret("s3cret"))
        raise ValueError

    ran = shell.ok("job", run(app, write).id, "--follow")

    assert ran.out.startswith(
        '==> words <==\n\\x1b[2J\n==> mixed <==\none\n{"page":1}\n{"page":2}\ntwo\n==> keys <==\n'
    )
    assert ran.out.splitlines()[-1].startswith("<secret, key ")
    assert ran.err == "dibs: The job is dead.\n"


def test_a_job_without_a_stream_and_an_unknown_one_are_told_apart(shell, app):
    ran = shell.ok("job", run(app, say).id, "--follow")

    assert (ran.out, ran.err) == ("", "dibs: The job is done, and has no stream to show.\n")
    assert "No job 'other'" in shell.refused("job", "other", "--follow")


def test_a_job_that_is_removed_ends_the_command_with_an_error(shell, app):
    job, run_next = scripted(app, "a", "b")
    run_next()

    with following(shell, job) as process:
        process.stdout.readline()
        app.control.purge("default", "delayed")

        assert (process.wait(), process.stdout.read()) == (2, "a\n")
        assert "was removed or moved" in process.stderr.read()


def test_the_streams_of_a_task_that_the_app_calls_private_are_hidden(shell, app):
    job = run(app, say, "s3cret")
    with (shell.directory / "tasks.py").open("a") as file:
        file.write(f"app.task(name={job.task!r}, private=True)(lambda word: None)\n")

    assert shell.ok("job", job.id, "--follow", "--app", "tasks:app").out == ""
