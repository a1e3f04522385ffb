"""`dibs chaos --flows --limits` beside workers of 0.2.0 and 0.3.0, which come and go as during a deployment."""

import time

import msgspec
import pytest

from tests.compat.versions import Version
from tests.support.chaos_runs import FLOWS, SLACK, assert_flows_held, start
from tests.support.waiting import until

#: Runs the steps that need nothing new, and passes the others on. With a limit, it can become RabbitMQ's owner.
PROGRAM = """
import json, os, time, uuid
from dibs import Dibs, Limit, Retry, current_job

app = Dibs(namespace="dibs-chaos")

@app.task(queue="plain", limit=Limit("old", running=1))
def limited() -> None: ...

@app.task(name="step", queue="plain", retries=10_000)
def step(step: dict, results: list[str], ends: list[dict]) -> str:
    if step["behavior"] != "quick" or ends:
        raise Retry(delay=0.1)
    job, run, at = current_job().id, uuid.uuid4().hex, time.monotonic()
    events = [[kind, at, 9, os.getpid(), job, run, json.dumps([results, []])] for kind in ("start", "given", "end")]
    with open(f"{os.environ['EVIDENCE']}/old-{os.getpid()}.jsonl", "a") as file:
        file.write("".join(json.dumps(event) + "\\n" for event in events))
    return f"{job}@{run}"
"""


@pytest.mark.timeout(30 + SLACK + 60)
def test_flows_end_rightly_under_kills_beside_older_workers(shared_world, tmp_path):
    (tmp_path / "old_steps.py").write_text(PROGRAM)

    with start("--url", shared_world.url, *FLOWS, directory=tmp_path) as process:
        until(lambda: any(tmp_path.glob("dibs-chaos-*/producer-*.log")), within=SLACK)
        (evidence,) = tmp_path.glob("dibs-chaos-*/evidence")
        variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path), "EVIDENCE": str(evidence)}
        for release in ("0.2.0", "0.3.0"):
            with Version("old", tmp_path, variables, release).worker("old_steps:app"):
                time.sleep(2)
        out, said = process.communicate(timeout=SLACK)

    assert process.returncode == 0 or "BROKEN: over the limit." in said, said  # they may free a key early
    assert_flows_held(msgspec.json.decode(out))
