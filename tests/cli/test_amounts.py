"""Every flag that takes a duration or a rate reads the same spellings."""

import argparse

import pytest

from dibs.cli.input.amounts import read_rate, read_span
from dibs.cli.main import _parser


def flags(parser):
    yield from parser._actions
    for command in parser.commands.values():
        yield from flags(command)


def parse(*words):
    return _parser(words[:1]).parse_args(words)


def test_every_flag_for_a_duration_reads_every_spelling():
    durations = [flag for flag in flags(_parser()) if flag.metavar in {"AGE", "SECONDS"}]

    assert len(durations) > 10
    for flag in durations:
        for text in ("1.5 hours", "90min", "1h30m", "1H 30M", "1 hour and 30 minutes", "5,400 s", "90\u202fmin\r"):
            assert flag.type(text) == 5400, flag


@pytest.mark.parametrize("text", ["", "90", "h", "1h30", "1,5h", "0,500s", "-1h", "1 month", "1:30", "1s" * 41])
def test_an_unclear_duration_is_refused_with_examples(text):
    with pytest.raises(argparse.ArgumentTypeError, match=r"is not a duration. Write .* 1h30m"):
        read_span(text)


@pytest.mark.parametrize("text", ["2", "2/s", "120/min", "120 / M", "7,200 per hour", "120 a minute", "1/500ms"])
def test_a_rate_is_converted_to_the_period_of_its_flag(text):
    assert parse("dead", "replay", "mail", "--per-second", text).per_second == 2


@pytest.mark.parametrize(("text", "starts"), [("90k", 90_000), ("1.5K", 1500), ("2M", 2e6), ("9k per period", 9000)])
def test_a_rate_with_a_suffix_needs_no_period(text, starts):
    assert read_rate(text) == (starts, None)


@pytest.mark.parametrize("text", ["", "fast", "10/", "/s", "10/0s", "10/5", "1,5/s", "10m", "10/month"])
def test_an_unclear_rate_is_refused_with_examples(text):
    with pytest.raises(argparse.ArgumentTypeError, match=r"is not a rate. Write .* 10/min"):
        read_rate(text)


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        ("tasks --from yesterday 2am", "--from 'yesterday 2am'"),
        ("jobs --to 2026-12-24 02:00 CET --json", "--to '2026-12-24 02:00 CET'"),
        ("errors --from=3 hours ago", "--from '3 hours ago'"),
        ("pause --task work --for 1 hour", "--for '1 hour'"),
    ],
)
def test_a_value_of_several_words_gets_a_hint_about_quotes(words, hint, capsys):
    with pytest.raises(SystemExit):
        parse(*words.split())

    assert f"needs quotes: {hint}" in capsys.readouterr().err


def test_an_argument_after_a_time_is_not_taken_for_a_part_of_it():
    assert parse("jobs", "--from", "yesterday", "shop=7").terms == ["shop=7"]
    assert parse("send", "mail", "--delay", "5", "hours").texts == ["hours"]
