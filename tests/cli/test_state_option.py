"""`--state` and `--status` name each other."""

import pytest


@pytest.mark.parametrize(
    ("line", "right"),
    [
        ("jobs --status dead", "--state"),
        ("purge q --status=all", "--state"),
        ("schedules --state paused", "--status"),
        ("schedules --state=paused", "--status"),
    ],
)
def test_the_other_spelling_names_the_right_one(shell, line, right):
    assert f", use {right}." in shell.dibs(*line.split()).err
