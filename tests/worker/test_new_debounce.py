"""A deployment adds debouncing to a task whose older jobs still wait."""

from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, Unique

SOURCE = """
    app.queue("other")

    @app.task(name="save", unique=None if "PLAIN" in os.environ else dibs.Unique(by="key", debounce=3600))
    def save(key: str, edit: int):
        with open(HOME / key, "a") as file:
            print(edit, file=file)
"""


def enqueue(project, key, edits, unique=None, priority=5):
    with closing(Dibs(project.app.url)) as app:

        @app.task(name="save", unique=unique, priority=priority)
        def save(key: str, edit: int): ...

        app.enqueue_many(save.using(debounce=0).prepare(key, edit) for edit in edits)


def saved(project, key):
    return [int(line) for line in (project.folder / key).read_text().split()]


@pytest.mark.parametrize("is_rolling", [False, True], ids=["restart", "rolling"])
def test_the_newest_arguments_win_and_jobs_merge_unless_a_worker_disagrees(project, is_rolling):
    project.write(SOURCE, "threads")
    debounced = Unique(by="key", debounce=3600)
    with ExitStack() as stack:
        if is_rolling:
            stack.enter_context(project.worker("-q", "other", PLAIN="1")).wait_ready()
        enqueue(project, "called-last", range(4))  # these are delivered before the pass reaches them
        enqueue(project, "called-last", range(4, 8), priority=1)
        enqueue(project, "called-first", [0], debounced)
        enqueue(project, "called-last", [8], debounced)
        enqueue(project, "called-first", [1])
        enqueue(project, "not-called", range(4))

        project.burst()

    assert set(saved(project, "called-last")) == {8}
    assert saved(project, "called-first") == ([0, 1] if is_rolling else [1])
    assert sorted(saved(project, "not-called")) == ([0, 1, 2, 3] if is_rolling else [3])
