"""The manual's recipes for an approval and for an existing job, as printed, with a real worker on each broker."""

import importlib.util
import sys
from contextlib import ExitStack

import pytest

from tests.docs.reader import DOCS, blocks
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker

#: Added to a recipe. `follow` makes a flow, and `hold` delays the end of the awaited job's run.
ADDITIONS = """
import contextlib, pathlib, time

@app.task(retries=0)
def follow(text: str) -> str:
    return text

@app.around
@contextlib.contextmanager
def hold(job):
    try:
        yield
    finally:
        if job.task in ("orders.ship", "announcing.render"):
            with open("runs", "a") as runs:
                print(job.id, file=runs)
            while pathlib.Path("held").exists():
                time.sleep(0.01)
"""


@pytest.fixture
def start(shared_world, tmp_path, monkeypatch):
    """Return a function that imports a recipe, and starts its worker."""

    def start_recipe(page, name):
        (code,) = [each.code for each in blocks((DOCS / page).read_text()) if each.code.startswith(f"# {name}.py")]
        app = f"Dibs({shared_world.url!r}, namespace={getattr(shared_world, 'namespace', '')!r})"
        (path := tmp_path / f"{name}.py").write_text(code.replace("Dibs()", app) + ADDITIONS)
        module = importlib.util.module_from_spec(spec := importlib.util.spec_from_file_location(name, path))
        monkeypatch.setitem(sys.modules, name, module)
        spec.loader.exec_module(module)
        stack.callback(module.app.close)
        worker = Worker(f"{name}:app", "-p", "1", "-c", "2", directory=tmp_path / "logs", env={}, cwd=tmp_path)
        stack.enter_context(worker).wait_ready()
        return module

    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield start_recipe


def enqueue(recipe, call, *, is_in_flow):
    """Return the job that has the call's result in the end."""
    return recipe.follow.enqueue(call.output) if is_in_flow else recipe.app.enqueue_many([call])[0]


def snoozes_of(recipe, job_id):
    info = recipe.app.broker.ledger.job(job_id)
    return info and info.snoozes


@pytest.mark.parametrize("is_in_flow", [False, True], ids=["alone", "flow"])
@pytest.mark.parametrize("is_during_run", [False, True], ids=["snoozed", "running"])
def test_an_approval_ships_the_order_once(start, tmp_path, is_in_flow, is_during_run):
    orders = start("reference/checkpoints.md", "orders")
    runs, held = tmp_path / "runs", tmp_path / "held"
    if is_during_run:
        held.touch()
    last = enqueue(orders, orders.ship.using(id="ship").prepare(7), is_in_flow=is_in_flow)
    until(lambda: runs.exists() if is_during_run else snoozes_of(orders, "ship"))

    orders.approve(7, "ship")
    if is_during_run:
        until(lambda: any(snoozes_of(orders, job.id) for job in orders.app.jobs(task="orders.wake").jobs))
        held.unlink()

    assert last.result(timeout=TIMEOUT) == "shipped 7"
    until(lambda: [job.status for job in orders.app.jobs(task="orders.wake").jobs] == ["done"])
    assert runs.read_text().split() == ["ship", "ship"]


@pytest.mark.parametrize("is_in_flow", [False, True], ids=["alone", "flow"])
def test_a_job_without_retries_waits_for_an_existing_one(start, tmp_path, is_in_flow):
    recipe = start("reference/flows.md", "announcing")
    (held := tmp_path / "held").touch()
    first = recipe.render.enqueue(7)
    last = enqueue(recipe, recipe.announce.using(id="announce").prepare(first.id), is_in_flow=is_in_flow)
    until(lambda: snoozes_of(recipe, "announce"))

    held.unlink()

    assert last.result(timeout=TIMEOUT) == "Watch /videos/7.mp4"
