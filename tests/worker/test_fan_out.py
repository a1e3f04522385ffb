"""Tasks that fan out in a worker's executors."""

TASKS = """
@task
async def leaf(value):
    return value

@task
async def tree(depth):
    return [tree.prepare(depth - 1).output, leaf.prepare(depth).output] if depth else "end"

@task
async def sweep():
    for other in asyncio.all_tasks() - {asyncio.current_task()}:
        other.cancel()
    return leaf.prepare(7).output
"""


def test_coroutines_fan_out_in_executors_that_are_replaced(project):
    project.write(TASKS)

    with project.worker("--max-jobs", "3") as worker:
        assert project.call("tree", 2) == [["end", 1], 2]

    assert "executor died" not in worker.log


def test_a_coroutine_that_has_cancelled_all_asyncio_tasks_keeps_its_fan_out(project):
    project.write(TASKS)

    with project.worker():
        assert project.call("sweep") == 7
