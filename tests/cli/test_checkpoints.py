"""Checkpoints and snoozes in `dibs job`."""

from contextlib import closing

from tests.conformance.saving import ODD, snoozed


def test_a_job_shows_its_checkpoints_and_its_last_snooze(shell):
    with closing(shell.open()) as app:
        snoozed(app.broker)

    text, data = shell.ok("job", "j").out, shell.ok("job", "j", "--json").json()

    lines = text.splitlines()
    assert [line for line in lines if line.startswith("status:")] == ["status:     delayed, snoozed 12 times"]
    assert {"snooze", "due", "checkpoints"} <= {line.partition(":")[0] for line in lines}
    assert "  last: 41" in lines
    assert "\x1b" not in text
    assert max(map(len, lines)) < 210
    assert data["checkpoints"] == {"last": 41, "place": {"page": ODD + "w" * 900}}
    assert (data["snoozes"], data["snooze_reason"]) == (12, ODD)


def test_a_private_job_shows_only_how_often_it_has_snoozed(shell):
    with closing(shell.open()) as app:
        snoozed(app.broker, is_private=True)

    shown = shell.ok("job", "j").out + shell.ok("job", "j", "--json").out

    assert "snoozed 12 times" in shown
    assert "s3cret" not in shown
