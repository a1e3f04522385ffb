"""The recipe for Pydantic AI, as printed, with that library and a stand-in model."""

import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, Stream
from tests.docs.reader import DOCS, Reader, blocks
from tests.support.streams import read
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import ROOT, Worker

LIBRARY = "pydantic-ai-2.85.0"
#: Three turns with two parallel tools each, and an answer. Each text is random. Turn 2 waits for the file `go`.
MODEL = """
import asyncio, json, os, pathlib, uuid
from pydantic_ai.messages import ModelResponse
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

def log(call):
    with open("calls", "a") as file:
        print(call, file=file)

async def speak(messages, info):
    topic, turn = messages[0].parts[-1].content, sum(isinstance(each, ModelResponse) for each in messages)
    log(f"{topic}-model-{turn}")
    yield f"{topic} {uuid.uuid4().hex} "
    while turn == 2 and not pathlib.Path("go").exists():
        await asyncio.sleep(0.01)
    yield "|"
    if turn < 3:
        queries = [json.dumps({"query": f"{topic}-tool-{turn}{part}"}) for part in "ab"]
        calls = [DeltaToolCall("search", query, tool_call_id=uuid.uuid4().hex) for query in queries]
        yield dict(enumerate(calls, 1))

model = FunctionModel(stream_function=speak)
"""
#: Two runs of one agent in one job, in another order after each step.
PARALLEL = """
import asyncio, pathlib, random
from dibs.testing import Sandbox
from research import agent, app

@app.task(name="both")
async def both() -> dict[str, str]:
    topics = random.sample(["tides", "winds"], 2)
    return {topic: run.output for topic, run in zip(topics, await asyncio.gather(*map(agent.run, topics)))}

pathlib.Path("go").touch()
with Sandbox(interrupts=True, failures="raise") as sandbox:
    job = both.enqueue()
    sandbox.drain()
    assert [text.split()[0] for _, text in sorted(job.result().items())] == ["tides", "winds"]
    assert len(job.info().runs) > 7
assert agent.run_sync("plain").output.startswith("plain ")
"""


@pytest.fixture
def reader(tmp_path):
    subprocess.run([ROOT / "tools" / "releases", LIBRARY], check=True)
    made = Reader(tmp_path)
    made.environment["PYTHONPATH"] = str(ROOT / ".releases" / LIBRARY)
    durable, research = (block.code for block in blocks((DOCS / "recipes" / "pydantic-ai.md").read_text()))
    research = research.replace('"openai:gpt-5"', "model").replace('return f"Nothing', 'log(query); return f"Nothing')
    for name, code in {"durable": durable, "research": f"from model import *\n{research}", "model": MODEL}.items():
        (tmp_path / f"{name}.py").write_text(code)
    (tmp_path / "calls").touch()
    return made


def calls_in(directory):
    return Counter((directory / "calls").read_text().split())


def test_a_kill_repeats_only_the_request_under_way_and_the_stream_is_exact(reader, tmp_path):
    def start_worker():
        options = {"directory": tmp_path / "logs", "env": reader.environment, "cwd": tmp_path}
        return stack.enter_context(Worker("research:app", "-p", "1", **options)).wait_ready()

    with ExitStack() as stack:
        app = stack.enter_context(closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")))
        job, first = app.task(name="research.research")(lambda topic: None).enqueue("tides"), start_worker()
        until(lambda: calls_in(tmp_path)["tides-model-2"])

        first.kill()
        (tmp_path / "go").touch()
        start_worker()

        answer, texts = job.result(TIMEOUT), "".join(read(job, Stream[str]("tokens"))).split("|")
    calls = calls_in(tmp_path)
    assert (len(calls), [call for call, count in calls.items() if count > 1]) == (10, ["tides-model-2"])
    assert (len(texts), f"{texts[3]}|") == (5, answer)


def test_parallel_runs_keep_their_own_answers_through_an_interruption_after_each_step(reader, tmp_path):
    subprocess.run([sys.executable, "-c", PARALLEL], cwd=tmp_path, env=reader.environment, check=True)

    assert Counter(calls_in(tmp_path).values()) == {1: 30}
