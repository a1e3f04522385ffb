"""What a tired operator types: each slip gets a message that leads to the right command."""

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
