"""Suggested commands, read by a real shell."""

import subprocess

from hypothesis import example, given
from hypothesis import strategies as st

from dibs.text.commands import command, shell


@given(st.lists(st.text(st.characters(codec="utf-8", exclude_characters="\0")), min_size=1))
@example(["$(echo x)", "`echo x`", "a'b", "*", "~", "a b\n", "\x1b[2J1", "", "#", "\u200b!\\'"])
def test_a_shell_reads_the_words_that_were_given(words):
    line = shell("printf", r"%s\0", *words)

    printed = subprocess.run(["bash", "-c", line], capture_output=True, check=True).stdout

    assert line.isprintable()
    assert printed.decode().split("\0")[:-1] == words


def test_options_follow_the_arguments():
    line = command("dead list", "mail", q=["a", "b"], limit=0, dry_run=True, all=False, app=None)

    assert line == "dibs dead list mail -q a -q b --limit 0 --dry-run"


def test_a_value_that_begins_with_a_dash_is_not_an_option():
    assert command("job", "-x", after="--yes") == "dibs job --after=--yes -- -x"


def test_a_password_is_masked():
    assert command("jobs", url="amqp://ada:secret@host/") == "dibs jobs --url 'amqp://ada:***@host/'"
