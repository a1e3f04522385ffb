"""Every time, duration and rate that dibs prints can be pasted back."""

import datetime as dt
import logging
import random
import time
from types import SimpleNamespace
from zoneinfo import ZoneInfo, available_timezones

import pytest

from dibs import Every
from dibs.cli.input.amounts import read_age
from dibs.cli.output import formatting
from dibs.dashboard import wording as dashboard
from dibs.model.parsing.amounts import parse_duration, parse_rate
from dibs.model.parsing.ranges import Range, read_range
from dibs.schedules.records import tick_id, to_moment
from dibs.schedules.status import format_rule, format_time
from dibs.text.logformat import TextFormatter
from dibs.text.rates import format_rate
from dibs.tools.top import wording as top

#: 2026-12-24 08:30 UTC, and the hour in which Berlin's clocks went back.
NOW, CLOCKS_BACK = 1_798_101_000_000, 1_792_890_000_000
HOUR, DAY = 3_600_000, 86_400_000
ZONES = ["UTC", "Europe/Berlin", "Europe/London", "America/Chicago", "America/Sao_Paulo", "Asia/Kathmandu"]


@pytest.fixture(params=ZONES)
def local_zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


def sizes(low, high):
    chance = random.Random(1)
    return [round(10 ** chance.uniform(low, high)) for _ in range(100)]


def pasted(text):
    return read_range(text, None, now=NOW).start


@pytest.mark.usefixtures("local_zone")
def test_a_time_with_a_zone_is_read_exactly():
    for ms in [CLOCKS_BACK - 1000, CLOCKS_BACK, *(NOW - 1000 * age for age in sizes(0, 7.4))]:
        texts = [formatting.iso(ms, None), formatting.iso(ms, dt.UTC), str(to_moment(ms).astimezone())]
        texts += [tick_id("", ms)[1:], Range(ms, NOW).as_typed()[0], Range(0, ms).describe().removeprefix("up to ")]

        assert {text: pasted(text) for text in texts} == dict.fromkeys(texts, ms)
        assert read_range(*Range(ms, NOW).describe().removeprefix("from ").split(" to "), now=NOW) == Range(ms, NOW)


@pytest.mark.usefixtures("local_zone")
def test_a_local_time_is_read_as_precisely_as_it_was_printed():
    for ms in (NOW - age for age in sizes(0, 10.4)):
        logged = logging.makeLogRecord({"created": ms // 1000, "msecs": ms % 1000})
        for text, precision in [
            (formatting.clock(ms), 1),
            (TextFormatter().formatTime(logged), 1),
            (formatting.clock_seconds(ms), 1000),
            (dashboard.clock(ms, NOW), 1000),
            (dashboard.minute(ms, NOW), 60_000),
            (top.moment(ms, NOW), DAY + HOUR),
        ]:
            assert 0 <= ms - pasted(text) < precision, text


@pytest.mark.usefixtures("local_zone")
def test_a_tick_in_any_zone_is_read_exactly():
    chance = random.Random(1)
    for name in sorted(available_timezones()):
        ms = NOW - 1000 * chance.randrange(1, 350 * 86_400)
        tick = to_moment(ms).astimezone(ZoneInfo(name))
        text = format_time(tick, SimpleNamespace(rule=Every(days=1), next_at=tick))

        assert pasted(text) == ms, (name, text)


def test_a_duration_is_read_as_precisely_as_it_was_printed():
    for ms in sizes(0, 11):
        for text in (formatting.span(ms), dashboard.duration(ms), top.span(ms)):
            assert parse_duration(text) == pytest.approx(ms / 1000, rel=0.05, abs=0.051), text


def test_an_age_and_an_interval_are_read():
    for ms in sizes(3, 11):
        for text in (formatting.age(NOW - ms, NOW / 1000), dashboard.ago(NOW - ms, NOW), top.age(ms)):
            assert round(read_age(text) * 1000) == NOW - pasted(text) == pytest.approx(ms, rel=0.5), text
        rule = format_rule(SimpleNamespace(rule=Every(milliseconds=ms)))
        assert parse_duration(rule.removeprefix("every ")) == ms / 1000


def test_a_rate_is_read_as_precisely_as_it_was_printed():
    for size, period in zip(sizes(0, 8), reversed(sizes(0, 9)), strict=True):
        assert parse_rate(top.per_second(size)).per(1) == pytest.approx(size, rel=0.05)
        for rate in (size, size / 7, 1 / size):
            assert parse_rate(format_rate(rate, None)).per(60) == pytest.approx(rate, rel=1e-5)
            for per in (1000, HOUR, 2 * DAY, period):
                assert parse_rate(format_rate(rate, per)).per(per / 1000) == pytest.approx(rate, rel=1e-5)
