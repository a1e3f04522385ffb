"""`dibs pause --task`, `dibs retry` and `dibs dead replay --per-second`."""

from contextlib import closing

import pytest

from dibs import Backoff, Dibs


def test_a_paused_task_is_shown_until_it_is_resumed(shell):
    job_id = shell.ok("enqueue", "tasks:app.add", "1").out.strip()

    paused = shell.ok("pause", "--task", "add", "--for", "2h").out

    assert paused.startswith("paused task tasks.add until 2")
    assert paused.endswith("To resume it: dibs resume --task tasks.add\n")
    assert "task tasks.add is paused since 2" in shell.ok("job", job_id).out
    assert "paused tasks: tasks.add" in shell.ok("status").out
    assert "Task 'tasks.add' is paused and has 1 unfinished job." in shell.dibs("doctor").out
    assert shell.ok("resume", "--task", "add").out == "resumed task tasks.add\n"
    assert shell.counts("default") == (1, 0, 0)
    with closing(shell.open()) as app:
        assert [(each.action, each.details) for each in app.control.audit()] == [
            ("resume-task", ""),
            ("pause-task", "for 2:00:00"),
        ]


def test_a_pause_that_would_stop_nothing_is_refused(shell):
    shell.ok("enqueue", "tasks:app.add", "1")

    assert "Did you mean 'tasks.add'?" in shell.refused("pause", "--task", "addd")
    assert "but not both" in shell.refused("pause", "default", "--task", "add")
    assert "--for needs --task" in shell.refused("pause", "default", "--for", "1h")
    shell.ok("pause", "shop.mail")
    assert "Name the app with --app" in shell.refused("pause", "--task", "add")


def test_retry_selects_by_the_group_of_the_last_error(shell):
    with closing(shell.open()) as app:

        @app.task(name="call", backoff=Backoff(first=3600, limit=3600))
        def call(is_down: bool) -> None:
            raise ConnectionError if is_down else KeyError

        down, broken = call.enqueue(True), call.enqueue(False)
        app.drain()

        assert shell.ok("retry", "--error", down.info().error_group).out.startswith("retried 1\n")

        assert (down.status(), broken.status()) == ("ready", "delayed")
        assert "or with --all" in shell.refused("retry")


def test_the_queues_of_a_replay_share_its_rate(shell):
    with closing(shell.open()) as app:
        fail = app.get_task("tasks.fail")
        app.queue("other")
        jobs = [fail.enqueue(), fail.using(queue="other").enqueue()]
        app.drain()

        ran = shell.ok("dead", "replay", "--all", "--per-second", "0.001", "--yes")

        assert ran.out == "replayed 2, at 0.001 per second; the last starts in 16m 40s\n"
        assert sorted(job.status() for job in jobs) == ["delayed", "ready"]


def test_a_replay_names_the_paused_tasks_of_its_jobs(shell):
    with closing(shell.open()) as app:
        app.get_task("tasks.fail").enqueue()
        app.drain()
        app.control.pause_task("tasks.fail")
        app.control.pause_task("tasks.add")

    ran = shell.ok("dead", "replay", "--all", "--per-second", "20", "--yes")

    assert ran.err == (
        "dibs: Task tasks.fail is paused, so its jobs wait. Jobs that are due when it resumes start together. "
        "To resume it: dibs resume --task tasks.fail\n"
    )


def test_a_task_stays_paused_after_a_move(shell):
    url = f"sqlite:///{shell.directory}/new.db"
    shell.ok("enqueue", "tasks:app.add", "1")
    with closing(shell.open()) as app:
        app.control.pause_task("tasks.add", duration=7200)
        pauses = app.control.paused_tasks()

    shell.ok("move", "sqlite:///queue.db", url, "--yes")

    with closing(Dibs(url)) as target:
        assert target.control.paused_tasks() == pauses


@pytest.mark.parametrize("verb", ["pause", "resume"])
def test_an_interrupted_pause_or_resume_is_recorded(verb, monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    with closing(Dibs("memory://")) as app:
        monkeypatch.setattr(app.broker, f"{verb}_task", interrupt)

        with pytest.raises(KeyboardInterrupt):
            getattr(app.control, f"{verb}_task")("bill")

        assert [(each.action, each.details) for each in app.control.audit()] == [(f"{verb}-task", "interrupted")]


def test_a_purge_names_the_paused_tasks_whose_jobs_it_leaves(shell):
    shell.ok("enqueue", "tasks:app.add", "1")
    with closing(shell.open()) as app:
        app.control.pause_task("tasks.add")

    ran = shell.ok("purge", "default", "--yes")

    assert ran.out == "purged 0\n"
    assert "The jobs of paused tasks (tasks.add) count as delayed, and were not purged." in ran.err


def test_an_interrupted_resume_says_that_it_must_be_repeated(shell):
    shell.make_empty()
    with (shell.directory / "tasks.py").open("a") as file:
        file.write("def interrupt(*_): raise KeyboardInterrupt\ntype(app.control).resume_task = interrupt\n")

    refusal = shell.refused("resume", "--task", "add", "--app", "tasks:app", code=130)

    assert "Run the command again" in refusal
