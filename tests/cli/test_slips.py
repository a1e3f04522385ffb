"""What a tired operator types: each slip gets a message that leads to the right command."""

from contextlib import closing

import pytest


@pytest.mark.parametrize(
    ("command", "slip", "option"), [("errors", "--since=2am", "--from"), ("dead replay", "--rate=20", "--per-second")]
)
def test_an_unknown_option_shows_the_options_of_its_command(shell, command, slip, option):
    ran = shell.dibs(*command.split(), slip)

    assert ran.code == 2
    assert f"[{option} " in ran.err
    assert f"dibs {command}: error: unrecognized arguments: {slip}" in ran.err


def test_a_command_without_its_group_is_pointed_to_the_group(shell):
    ran = shell.dibs("replay", "--all")

    assert ran.code == 2
    assert "Did you mean 'dibs dead replay'?" in ran.err


def test_a_shortened_job_id_is_not_said_to_be_gone(shell):
    job_id = shell.ok("enqueue", "tasks:app.add", "1").out.strip()

    ran = shell.dibs("stack", job_id[:8])

    assert ran.code == 2
    assert "If this is part of an id, give the whole id." in ran.err


@pytest.mark.parametrize("verb", ["pause", "resume"])
def test_a_task_in_the_place_of_a_queue_is_pointed_to_the_option(shell, verb):
    shell.ok("enqueue", "tasks:app.add", "1")

    for app in ([], ["--app", "tasks:app"]):
        said = shell.refused(verb, "default", "add", *app)

        assert f"'add' is a task, not a queue. Nothing was {verb}d. Run: dibs {verb} --task tasks.add" in said
    assert shell.ok("audit", "--json").json()["records"] == []


def test_an_unused_queue_with_the_name_of_a_task_is_only_resumed(shell):
    shell.ok("enqueue", "tasks:app.add", "1")
    with closing(shell.open()) as app:
        app.control.pause("add")

    assert "Run: dibs pause --task tasks.add" in shell.refused("pause", "add")
    assert shell.ok("resume", "add").out == "resumed add\n"
    assert "Run: dibs pause --task tasks.add" in shell.refused("pause", "add")


def test_an_empty_queue_with_the_name_of_a_task_is_paused_if_it_had_jobs(shell):
    with closing(shell.open()) as app:
        app.task(name="tasks.add", queue="add")(lambda: None).enqueue().cancel()

    assert shell.ok("pause", "add").out == "paused add\n"


def test_a_group_in_the_place_of_a_job_is_pointed_to_the_option(shell):
    shell.ok("enqueue", "tasks:app.add", "1")

    ran = shell.dibs("dead", "replay", "35eff33b54")

    assert ran.code == 2
    assert "For a group of errors, use --error 35eff33b54." in ran.err
