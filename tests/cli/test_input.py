"""Input as people type, paste and save it."""

import json
import os
import subprocess
import tracemalloc
from contextlib import closing

import pytest

from dibs import BadArguments
from dibs.cli.input.lines import read_lines
from tests.cli.conftest import DIBS
from tests.support.waiting import job, until

PAYING = """
from dataclasses import dataclass
from decimal import Decimal

@dataclass
class Order:
    prices: dict[int, list[Decimal]]
    weight: float

@app.task
def pay(amount: Decimal | None, order: Order, *, note=None):
    print(repr(amount), order, note)
"""


def add_tasks(shell, code):
    with (shell.directory / "tasks.py").open("a") as file:
        file.write(code)


def bodies(shell, ran):
    with closing(shell.open()) as app:
        return [app.job(job_id).info().body.decode() for job_id in ran.out.split()]


@pytest.mark.parametrize("form", [" {} ", "{}\r", "\ufeff{}\u200b\xa0"], ids=ascii)
def test_blanks_around_any_value_are_removed(shell, form):
    def run(*words):
        typed = [word if word.startswith("-") else form.format(word) for word in words[1:]]
        ran = shell.ok(words[0], *typed, DIBS_APP=form.format("tasks:app"))
        assert ran.err == ""
        return ran.out

    assert run("enqueue", "tasks:app.add", "1", "--id", "it", "--queue", "plain", "--delay", "600") == "it\n"
    assert "tasks.add" in run("jobs", "-q", "plain", "--task", "add", "--state", "delayed", "--since", "1h")
    assert "tasks.add" in run("job", "it", "--url", "sqlite:///queue.db")
    assert run("pause", "plain") == "paused plain\n"
    assert run("cancel", "it") == "it  cancelled\n"


def test_existing_names_with_blanks_stay_reachable(shell):
    with closing(shell.open()) as app:
        app.broker.send([job("mail", id="it"), job("mail ", id="it "), job("mail ")])

    assert shell.ok("cancel", "it ").out == "it   cancelled\n"
    assert shell.ok("purge", "mail ", "--yes").out == "purged 1\n"
    assert (shell.counts("mail").ready, shell.counts("mail ").ready) == (1, 0)


def test_a_message_keeps_its_blanks(shell):
    assert bodies(shell, shell.ok("send", "mail ", " a\n")) == [" a\n"]
    assert shell.counts("mail").ready == 1


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (["queues", "--json\r"], r"--json\r (remove the invisible"),
        (["jobs", "--task", "caf\udce9"], "not UTF-8"),
        (["enqueue", "tasks:app.fail", "“a”"], "straight double quotes"),
        (["enqueue", "tasks:app.add", "[" * 50_000 + "]" * 50_000], "nested too deeply"),
        (["enqueue", "tasks:app.add", "9" * 5000], "too many digits"),
        (["send", "q", "x", "--stdin"], "either TEXT or --stdin"),
        (["dashboard", "--bind", "127.0.0.1:" + "9" * 5000], "is not an address"),
    ],
    ids=lambda value: value if isinstance(value, str) else value[0],
)
def test_input_that_cannot_be_used_is_refused_with_its_cause(shell, words, cause):
    ran = shell.dibs(*words)

    assert ran.code == 2
    assert cause in ran.err.splitlines()[-1]


def test_a_huge_limit_means_no_limit(shell):
    (dead,) = shell.make_dead("boom")

    assert dead in shell.ok("dead", "list", "fragile", "--limit", "9" * 20).out
    assert dead in shell.ok("jobs", "--limit", "9" * 5000).out
    assert shell.dibs("result", dead, "--wait", "1e300").code == 5


def test_options_may_stand_anywhere(shell):
    (body,) = bodies(shell, shell.ok("enqueue", "tasks:app.add", "--delay", "60", "1", "--id", "it", "-2"))

    assert json.loads(body)["args"] == [1, -2]
    assert bodies(shell, shell.ok("send", "q", "a", "--delay", "0", "b", "--", "-c")) == ["a", "b", "-c"]
    assert bodies(shell, shell.ok("send", "--delay", "0", "--", "-q", "-d")) == ["-d"]
    assert bodies(shell, shell.ok("send", "q", "-1e5")) == ["-1e5"]


def test_a_decimal_keeps_its_digits_and_a_float_stays_a_float(shell):
    add_tasks(shell, PAYING)
    order = 'order={"prices": {"1": [1.123456789012345678]}, "weight": 2.50}'

    shell.ok("enqueue", "tasks:app.pay", "19.90", "--kw", order, "--kw", "note=[0.10]")

    seen = "Decimal('19.90') Order(prices={1: [Decimal('1.123456789012345678')]}, weight=2.5) [0.1]"
    assert seen in shell.ok("worker", "tasks:app", "-p", "1", "--burst").out


def test_a_decimal_in_a_pydantic_model_keeps_its_digits(shell):
    add_tasks(shell, PAYING.replace("@dataclass\nclass Order", "import pydantic\nclass Order(pydantic.BaseModel)"))

    (body,) = bodies(shell, shell.ok("enqueue", "tasks:app.pay", "1", '{"prices": {"1": [1.10]}, "weight": 2.5}'))

    assert json.loads(body)["args"] == [1, {"prices": {"1": ["1.10"]}, "weight": 2.5}]


def test_stdin_gives_one_message_per_line_that_is_not_blank(shell):
    numbers = [str(number) for number in range(600)]

    ran = shell.dibs("send", "q", "--stdin", text="\ufeffGrüße\r\n\r\n a \n" + "\n".join(numbers))

    assert (ran.code, ran.err) == (0, "")
    assert bodies(shell, ran) == ["Grüße", " a ", *numbers]


def test_a_line_is_sent_while_the_pipe_stays_open_and_an_error_says_what_was_sent(shell):
    shell.ok("send", "q", "first")
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([*DIBS, "send", "q", "--stdin"], cwd=shell.directory, env=shell.env, **pipes) as process:
        os.write(process.stdin.fileno(), b"one\n")
        until(lambda: shell.counts("q").ready == 2)

        _, err = process.communicate(b"two\nGr\xfc\xdfe\nfour\n", timeout=60)

    assert (process.returncode, shell.counts("q").ready) == (2, 3)
    assert b"up to line 2.\ndibs: Line 3 is not UTF-8" in err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"], ids=ascii)
def test_lines_are_read_however_they_were_saved_and_split(tmp_path, monkeypatch, encoding, end):
    monkeypatch.setattr("dibs.cli.input.lines._CHUNK_BYTES", 5)
    lines = ["a", "", "Grüße 🙂", "b\u2028c"]
    (tmp_path / "file").write_bytes(("\ufeff" + end.join(lines) + end).encode(encoding))

    with (tmp_path / "file").open("rb") as file:
        assert [line for batch in read_lines(file.fileno(), longest=20) for line in batch] == lines


def test_bytes_that_only_look_like_utf_16_are_refused(tmp_path):
    (tmp_path / "file").write_bytes(b"a\0bcd\0")  # as from find -print0

    with (tmp_path / "file").open("rb") as file, pytest.raises(BadArguments, match="Line 1 is not UTF-8"):
        list(read_lines(file.fileno(), longest=20))


def test_reading_lines_takes_flat_memory(tmp_path):
    (tmp_path / "file").write_text(("x" * 999 + "\n") * 10_000 + "x" * 10_000_000)
    tracemalloc.start()
    try:
        with (tmp_path / "file").open("rb") as file, pytest.raises(BadArguments, match="Line 10001 has more than"):
            sum(map(len, read_lines(file.fileno(), longest=1000)))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak < 3_000_000
