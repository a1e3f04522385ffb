"""`dibs stack` and `app.control.stack`, with real workers whose jobs hang."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from dibs import Dibs, UnknownJob
from dibs.cli.main import main
from dibs.ledger.stack import JobStack
from tests.crash import stack_tasks
from tests.crash.conftest import Stage, on_one_broker
from tests.support.waiting import until


@pytest.fixture
def app(stage: Stage) -> Iterator[Dibs]:
    with closing(Dibs(stage.world.url, namespace=stage.namespace)) as made:
        for task in stack_tasks.app.tasks.values():
            made.task(name=task.name, private=task.options.private)(task.function)
        yield made


def hang(app: Dibs, stage: Stage, task: str) -> str:
    """Start a job, and return its id when it hangs."""
    started = stage.directory / f"started-{len(list(stage.directory.iterdir()))}"
    job = app.get_task(f"{stack_tasks.__name__}.{task}").enqueue(str(started))
    until(lambda: started.exists() and job.info().status == "running")
    return job.id


def stack_at(app: Dibs, job_id: str, code: str) -> JobStack:
    """Return a job's stack once it stands on this line."""
    stacks = []

    def is_there() -> bool:
        stacks.append(app.control.stack(job_id))
        return any(code in frame.code for frame in stacks[-1].frames)

    until(is_there)
    return stacks[-1]


def functions(stack: JobStack) -> list[str]:
    return [frame.function for frame in stack.frames]


def test_each_job_shows_its_own_stack_through_the_broker(stage: Stage, app: Dibs) -> None:
    worker = stage.worker("-p", "1", "-c", "4", module="stack_tasks")
    on_thread, coroutine, private = (hang(app, stage, task) for task in ("sync_stock", "awaiting", "secret"))

    first = stack_at(app, on_thread, "time.sleep(600)")
    second = stack_at(app, coroutine, "await asyncio.sleep(600)")
    again = stack_at(app, on_thread, "time.sleep(600)")
    refused = app.control.stack(private)

    assert functions(first) == ["sync_stock", "call_supplier"]
    assert Path(first.frames[-1].file) == Path(stack_tasks.__file__)
    assert functions(second) == ["awaiting", "fetch", "sleep"]
    assert again.at > first.at >= first.started
    assert "hunter2" not in repr(first)
    assert (refused.frames, refused.note) == ([], "The job is private, so its stack is not shown.")
    assert "executor died" not in worker.log


@on_one_broker
def test_a_coroutine_that_blocks_the_loop_and_one_that_waits_for_it_are_told_apart(stage: Stage, app: Dibs) -> None:
    stage.worker("-p", "1", "-c", "2", module="stack_tasks")
    waiting, blocking = hang(app, stage, "awaiting"), hang(app, stage, "blocking")

    assert functions(stack_at(app, blocking, "time.sleep(600)")) == ["blocking", "call_supplier"]
    assert functions(stack_at(app, waiting, "asyncio.sleep(600)")) == ["awaiting", "fetch", "sleep"]


@on_one_broker
def test_stacks_are_taken_while_c_code_holds_the_gil_of_a_preloaded_executor(stage: Stage, app: Dibs) -> None:
    stage.worker("-p", "1", "-c", "2", "--preload", module="stack_tasks")
    beside = hang(app, stage, "sync_stock")
    stack_at(app, beside, "time.sleep(600)")
    holder = hang(app, stage, "hold_gil")

    stack = stack_at(app, holder, "holds the GIL")

    assert functions(stack) == ["hold_gil"]
    assert "inside a C function" in stack.note
    assert functions(stack_at(app, beside, "time.sleep(600)")) == ["sync_stock", "call_supplier"]


@on_one_broker
def test_the_command_prints_the_stack_or_why_there_is_none(stage: Stage, app: Dibs, capsys, monkeypatch) -> None:
    monkeypatch.setattr(stack_tasks, "app", app)
    stage.worker("-p", "1", "-c", "1", module="stack_tasks")
    running = hang(app, stage, "sync_stock")
    stack_at(app, running, "time.sleep(600)")
    delayed = app.get_task(f"{stack_tasks.__name__}.sync_stock").using(delay=600).enqueue("").id

    def run(*arguments: str, command: str = "stack") -> int:
        capsys.readouterr()
        return main([command, *arguments, "--app", f"{stack_tasks.__name__}:app"])

    assert run(running, command="job") == 0
    assert f"dibs stack {running} --app" in capsys.readouterr().out
    until(lambda: run(running) == 0)  # a starved executor can miss a request
    assert "in call_supplier\n    time.sleep(600)  # in the helper\n" in capsys.readouterr().out
    until(lambda: run(running, "--json") == 0)
    assert json.loads(capsys.readouterr().out)["frames"][-1]["function"] == "call_supplier"
    assert run("--json", command="workers") == 0
    assert "call_supplier" not in capsys.readouterr().out
    assert run(delayed) == 1
    assert "The job is not running: it is delayed." in capsys.readouterr().err
    with pytest.raises(UnknownJob):
        app.control.stack("nothing")
