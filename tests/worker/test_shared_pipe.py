"""With `--log json`, lines stay whole on a pipe that several processes write to, and no writer hangs the others."""

import fcntl
import json
import logging
import os
import select
import signal
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

from dibs.worker.jsonlog import JsonFormatter
from tests.support.waiting import until

SOURCE = """
printing = threading.Lock()

@task
def load(number):
    logging.getLogger("shop").warning("x" * 20_000)
    with printing:
        print('{"message": "printed"}')
    raise ValueError("y" * 6000)
"""
#: Writes a line of each size that it reads, with short limits for a stuck writer and a stalled reader.
WRITER = """
import sys
from dibs.worker import shared_pipe
shared_pipe._STUCK, shared_pipe._STALLED = map(float, sys.argv[1:])
shared_pipe.keep_lines_whole()
for size in sys.stdin:
    sys.stderr.write("x" * int(size) + "\\n")
    print("returned", flush=True)
"""


@pytest.fixture
def pipe():
    """The ends of a pipe that holds one page."""
    reading, writing = os.pipe()
    fcntl.fcntl(writing, getattr(fcntl, "F_SETPIPE_SZ", 1031), 4096)  # old builds of conda lack the name
    with os.fdopen(reading, "rb", buffering=0) as reader, os.fdopen(writing, "wb", buffering=0) as writer:
        yield reader, writer


@contextmanager
def writer_on(end, stuck=600, stalled=600):
    command = [sys.executable, "-c", WRITER, str(stuck), str(stalled)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=end, bufsize=0) as process:
        try:
            yield process
        finally:
            process.kill()


def is_readable(stream):
    return bool(select.select([stream], [], [], 0)[0])


def read_until(reader, ending):
    data = bytearray()

    def has_ended():
        while is_readable(reader):
            data.extend(reader.read(65536))
        return data.endswith(ending)

    until(has_ended)
    return bytes(data).splitlines()


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_lines_of_executors_their_threads_and_the_supervisor_stay_whole(project, pipe, unbuffered):
    project.write(SOURCE)
    for number in range(24):
        project.enqueue("load", number)
    reader, writer = pipe
    command = [sys.executable, "-m", "dibs", "worker", "jobs", "-p", "2", "-c", "2", "--burst", "--log", "json"]
    env = os.environ | {"PYTHONUNBUFFERED": unbuffered}
    data = b""

    with subprocess.Popen(command, stdout=writer, stderr=writer, cwd=project.folder, env=env):
        writer.close()
        while chunk := reader.read(4096):
            data += chunk
            time.sleep(0.002)  # the slow reader

    messages = [json.loads(line)["message"] for line in data.splitlines()]
    assert [messages.count(text) for text in ("x" * 20_000, "printed", "job set aside")] == [24, 24, 24]


@pytest.mark.parametrize(("number", "stuck"), [(signal.SIGKILL, 600), (signal.SIGSTOP, 0.1)])
def test_a_writer_that_is_killed_or_stopped_in_a_line_damages_only_that_line(pipe, number, stuck):
    reader, writer = pipe

    with writer_on(writer) as first, writer_on(writer, stuck=stuck) as second:
        first.stdin.write(b"1000000\n")
        until(lambda: is_readable(reader))
        first.send_signal(number)
        os.waitid(os.P_PID, first.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
        second.stdin.write(b"3\n")
        lines = read_until(reader, b"xxx\n")

    assert lines[1:] == [b"xxx"]


def test_lines_for_a_stalled_reader_are_dropped_and_counted(pipe):
    reader, writer = pipe

    with writer_on(writer, stalled=0.3) as process:
        for _ in range(3):
            process.stdin.write(b"1000000\n")
            assert process.stdout.readline() == b"returned\n"
        reader.read(1_000_000)
        process.stdin.write(b"3\n")
        end_of_torn_line, notice, line = read_until(reader, b"xxx\n")

    assert (end_of_torn_line, line) == (b"", b"xxx")
    assert json.loads(notice)["lines"] == 3


def output_of(source):
    """Run `source` with both streams on one pipe."""
    source = f"import sys\nfrom dibs.worker.shared_pipe import keep_lines_whole\nkeep_lines_whole()\n{source}"
    return subprocess.check_output([sys.executable, "-c", source], stderr=subprocess.STDOUT)


def test_a_long_printed_text_waits_for_its_line_break():
    output = output_of("print('x' * 20_000, end=''); print('{}', file=sys.stderr); print()")

    assert output.splitlines() == [b"{}", b"x" * 20_000]


def test_a_json_line_does_not_continue_the_line_of_a_progress_bar():
    output = output_of("for _ in 'ab': print('#', end='', flush=True)\nfor _ in 'ab': print('{}', file=sys.stderr)")

    assert output == b"##\n{}\n{}\n"


def test_a_record_with_wrong_arguments_is_one_json_line():
    record = logging.LogRecord("shop", logging.WARNING, "shop.py", 7, "paid %d", ("secret",), None)

    line = json.loads(JsonFormatter().format(record))

    assert line["message"] == "log call failed with TypeError at shop.py:7: paid %d"
