"""The page "Models and GPUs", with its own code and commands. A locked file stands in for a GPU's memory."""

import os
import runpy
import shlex
import signal
from contextlib import ExitStack

import pytest

from tests.docs.reader import DOCS, blocks
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker

CODE, COMMANDS = (block.code for block in blocks((DOCS / "tasks" / "models.md").read_text()))
ADDITIONS = """
import fcntl, os, pathlib, time

class Model(Model):
    def __init__(self):
        device = os.environ["CUDA_VISIBLE_DEVICES"]
        self.memory = open(f"gpu-{device}", "w")
        try:
            fcntl.flock(self.memory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            device = "full"
        with open("loads", "a") as loads:
            print(device, file=loads)

    def encode(self, texts):
        pathlib.Path(f"running-{texts[0]}").touch()
        while pathlib.Path("held").exists():
            time.sleep(0.01)
        if len(texts) == 1:
            time.sleep(1.5)  # lets a second executor start meanwhile, if the worker allows one
        return super().encode(texts)
"""


@pytest.fixture
def embed(tmp_path):
    (path := tmp_path / "embeddings.py").write_text(CODE.replace("Dibs()", f"Dibs('sqlite:///{tmp_path}/dibs.db')"))
    path.write_text(path.read_text() + ADDITIONS)
    names = runpy.run_path(str(path), run_name="embeddings")
    yield names["embed"]
    names["app"].close()


@pytest.fixture
def start(tmp_path):
    """Return a function that starts the page's worker for a GPU."""

    def start_worker(gpu):
        variable, _, _, *arguments = shlex.split(COMMANDS.splitlines()[gpu])
        worker = Worker(*arguments, directory=tmp_path / "logs", env=dict([variable.split("=")]), cwd=tmp_path)
        return stack.enter_context(worker).wait_ready()

    with ExitStack() as stack:
        yield start_worker


def test_each_gpu_loads_the_model_once_and_large_results_arrive(embed, start, tmp_path):
    start(0)
    start(1)

    jobs = [embed.enqueue(["text"] * 200) for _ in range(4)]

    assert [len(job.result(timeout=TIMEOUT)) for job in jobs] == [200] * 4
    assert (tmp_path / "loads").read_text().split() == ["0", "1"]


def test_a_crash_does_not_load_a_second_model_beside_the_first(embed, start, tmp_path):
    (held := tmp_path / "held").touch()
    jobs = [embed.enqueue([text]) for text in "abc"]
    worker = start(0)
    until((tmp_path / "running-a").exists)
    (executor,) = worker.executors

    os.kill(executor, signal.SIGKILL)
    held.unlink()

    assert [len(job.result(timeout=TIMEOUT)) for job in jobs] == [1] * 3
    assert set((tmp_path / "loads").read_text().split()) == {"0"}
