"""The manual's recipes in which a job waits, as printed, with a real worker on each broker."""

import importlib.util
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from threading import Barrier
from types import SimpleNamespace

import pytest

from tests.docs.reader import DOCS, blocks
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker

#: Added to a recipe. `follow` makes a flow, and `hold` delays the end of the awaited job's run. `Table` is shared.
#: `write_answer` replaces a stand-in with one that waits for the test.
ADDITIONS = """
import asyncio, contextlib, pathlib, time

class Table:
    def __contains__(self, key):
        return pathlib.Path(repr(key)).exists()

    def __getitem__(self, key):
        return True

    def __setitem__(self, key, value):
        pathlib.Path(repr(key)).touch()

decisions = Table()

async def write_answer(chat, question):
    pathlib.Path(f"asked-{chat}").touch()
    while pathlib.Path("held").exists():
        await asyncio.sleep(0.01)
    return question

@app.task(retries=0)
def follow(text: str) -> str:
    return text

@app.around
@contextlib.contextmanager
def hold(job):
    try:
        yield
    finally:
        if job.task in ("refunds.refund", "announcing.render", "export_free", "export_paid"):
            with open("runs", "a") as runs:
                print(job.id, file=runs)
            while pathlib.Path("held").exists():
                time.sleep(0.01)
"""


@pytest.fixture
def start(shared_world, tmp_path, monkeypatch):
    """Return a function that imports a recipe, and starts its worker."""

    def start_recipe(page, name, slots=2):
        (code,) = [each.code for each in blocks((DOCS / page).read_text()) if each.code.startswith(f"# {name}.py")]
        app = f"Dibs({shared_world.url!r}, namespace={getattr(shared_world, 'namespace', '')!r})"
        (path := tmp_path / f"{name}.py").write_text(code.replace("Dibs()", app) + ADDITIONS)
        module = importlib.util.module_from_spec(spec := importlib.util.spec_from_file_location(name, path))
        monkeypatch.setitem(sys.modules, name, module)
        spec.loader.exec_module(module)
        stack.callback(module.app.close)
        worker = Worker(f"{name}:app", "-p", "1", "-c", str(slots), directory=tmp_path / "logs", env={}, cwd=tmp_path)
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
def test_an_approval_pays_the_refund_once(start, tmp_path, is_in_flow, is_during_run):
    refunds = start("recipes/approval.md", "refunds")
    runs, held = tmp_path / "runs", tmp_path / "held"
    if is_during_run:
        held.touch()
    last = enqueue(refunds, refunds.refund.using(id="refund").prepare(7), is_in_flow=is_in_flow)
    until(lambda: runs.exists() if is_during_run else snoozes_of(refunds, "refund"))

    refunds.decide("refund", 500, True)
    if is_during_run:
        until(lambda: any(snoozes_of(refunds, job.id) for job in refunds.app.jobs(task="refunds.wake").jobs))
        held.unlink()

    assert last.result(timeout=TIMEOUT) == "paid"
    until(lambda: [job.status for job in refunds.app.jobs(task="refunds.wake").jobs] == ["done"])
    assert runs.read_text().split() == ["refund", "refund"]
    assert len(refunds.app.job("refund").info().steps) == 4


@pytest.mark.parametrize("is_in_flow", [False, True], ids=["alone", "flow"])
def test_a_job_without_retries_waits_for_an_existing_one(start, tmp_path, is_in_flow):
    recipe = start("reference/flows.md", "announcing")
    (held := tmp_path / "held").touch()
    first = recipe.render.enqueue(7)
    last = enqueue(recipe, recipe.announce.using(id="announce").prepare(first.id), is_in_flow=is_in_flow)
    until(lambda: snoozes_of(recipe, "announce"))

    held.unlink()

    assert last.result(timeout=TIMEOUT) == "Watch /videos/7.mp4"


def test_each_tenant_runs_as_many_exports_as_its_plan_allows(start, tmp_path):
    plans = start("recipes/tenant-plans.md", "plans", slots=32)
    (held := tmp_path / "held").touch()
    (runs := tmp_path / "runs").touch()
    free = [plans.start_export("free", "free", report) for report in range(2)]
    paid = [[plans.start_export(tenant, "paid", report) for report in (3, 6, 9, 12)] for tenant in "abcdef"]

    until(lambda: len(runs.read_text().split()) >= 1 + 6 * 3)

    assert set(runs.read_text().split()) == {free[0].id, *(job.id for jobs in paid for job in jobs[:3])}
    held.unlink()
    assert [job.result(timeout=TIMEOUT) for jobs in paid for job in jobs] == [None] * 24


def test_simultaneous_calls_leave_only_the_newest_job(start, tmp_path):
    chats = start("recipes/newest-call.md", "chats")
    (held := tmp_path / "held").touch()
    callers = 52  # more than a page of `app.jobs`
    together, app, task = Barrier(callers, timeout=TIMEOUT), chats.app, chats.answer

    def enqueue_together(*arguments):
        together.wait()
        job = task.enqueue(*arguments)
        until(lambda: app.broker.ledger.job(job.id))  # RabbitMQ's ledger lags
        together.wait()
        return job

    def search_together(**filters):
        page = app.jobs(**filters)
        together.wait()
        return page

    other = chats.send(8, "another chat")
    running = chats.send(7, "the first question")
    until((tmp_path / "asked-7").exists)
    chats.answer = SimpleNamespace(enqueue=enqueue_together, name=task.name)
    chats.app = SimpleNamespace(jobs=search_together, control=app.control)

    with ThreadPoolExecutor(callers) as threads:
        jobs = threads.map(lambda number: chats.send(7, str(number)), range(callers))
        *older, newest = sorted(jobs, key=lambda job: job.id)

    until(lambda: {job.status() for job in (running, *older)} == {"cancelled"})
    held.unlink()
    assert newest.result(timeout=TIMEOUT)
    assert other.result(timeout=TIMEOUT)


def test_a_failure_holds_its_key_until_a_retry_or_a_cancel(start, tmp_path):
    books = start("tasks/order.md", "books")
    failed = [books.book.using(retries=0).enqueue(account, "deposit") for account in (1, 2)]
    until(lambda: all(snoozes_of(books, job.id) for job in failed))
    for account in (1, 2, 3):
        (tmp_path / f"account-{account}").mkdir()
    *behind, other = [books.book.enqueue(account, "withdrawal") for account in (1, 2, 3)]
    other.result(timeout=TIMEOUT)
    assert [job.status() for job in behind] == ["ready", "ready"]

    books.app.control.retry(failed[0].id)
    failed[1].cancel()

    assert [job.result(timeout=TIMEOUT) for job in behind] == [None, None]
    assert (tmp_path / "account-1" / "entries").read_text().split() == ["deposit", "withdrawal"]
    assert (tmp_path / "account-2" / "entries").read_text().split() == ["withdrawal"]


def test_a_reminder_moves_to_a_later_and_an_earlier_time(start):
    reminders = start("tasks/debouncing.md", "reminders")
    now = datetime.now(UTC).replace(microsecond=0)
    job = reminders.remind.using(at=now + timedelta(days=1)).enqueue(7)

    reminders.remind.using(at=now + timedelta(days=3)).enqueue(7)
    until(lambda: job.info().due_at == now + timedelta(days=3, seconds=1))
    reminders.remind.using(at=now).enqueue(7)

    assert job.result(timeout=TIMEOUT) is None
    assert len(reminders.app.jobs(task="reminders.remind").jobs) == 1
