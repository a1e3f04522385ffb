"""`--from` and `--to` take times as people type them."""

import datetime as dt
from zoneinfo import ZoneInfo

import pytest

from dibs.errors import BadOption
from dibs.model.parsing.ranges import read_range

BERLIN = ZoneInfo("Europe/Berlin")
#: A Thursday.
NOW = "2026-12-24 09:30"


def read(start, end=None, *, now=NOW, zone=BERLIN, default=None):
    moment = dt.datetime.fromisoformat(now).replace(tzinfo=zone)
    return read_range(start, end, now=int(moment.timestamp() * 1000), zone=zone, default=default)


def local(moment):
    return f"{moment.astimezone(BERLIN):%Y-%m-%d %H:%M}"


@pytest.mark.parametrize(
    ("expected", "spellings"),
    [
        ("2026-12-24 02:00", ["02:00", "2:00:00", "2am", "2 AM", "today at 2am", "Thu 02:00", "01:00 UTC"]),
        ("2026-12-24 02:00", ["2026-12-24 02:00", "2026-12-24T01:00:00.000Z", "2026-12-23T20:00-05:00"]),
        ("2026-12-24 02:00", ["24.12.2026 02:00", "12/24/2026 2am", "Dec 24, 2026 2am", "2026-12-24 06:30 +0530"]),
        ("2026-12-23 02:00", ["yesterday 2am", "2am yesterday", " Yesterday,  02:00 ", "wednesday 2:00"]),
        ("2026-12-24 02:00", ["02:00 CET", "2am cet", "20:00 EST", "20:00 UTC-5", "20:00 -0500", "Thu 24 Dec 2am"]),
        ("2026-12-24 02:00", ["02:00 W. Europe Standard Time (UTC+01:00)", "2026-12-23 20:00 -05:00"]),
        ("2026-12-24 02:00", ["02:00:26.511  (3s ago)", "2026-12-24 02:00 CET (UTC+01:00)  (in 1h 5m)"]),
        ("2026-12-23 12:00", ["12:00", "12pm", "noon"]),
        ("2026-12-24 00:00", ["12am", "midnight", "today", "2026-12-24", "24th December", "yesterday 24:00"]),
        ("2026-12-24 06:30", ["3h", "3 hours ago", "-3h", "2h60m", "180 min", "0.125d"]),
        ("2026-12-17 00:00", ["last thursday"]),
        ("2025-12-31 00:00", ["31 dec"]),
    ],
)
def test_a_time_is_read_in_the_users_zone(expected, spellings):
    assert {text: local(read(text).since) for text in spellings} == dict.fromkeys(spellings, expected)


@pytest.mark.parametrize(
    ("start", "end", "expected"),
    [
        ("02:00", "03:00", "from 2026-12-24 02:00 to 03:00"),
        ("23:00", "01:00", "from 2026-12-23 23:00 to 2026-12-24 01:00"),
        ("09:00", "10:00", "from 2026-12-24 09:00 to 09:30"),
        ("2026-12-20 02:00", "03:00", "from 2026-12-20 02:00 to 03:00"),
        ("23:00", "2026-12-20 01:00", "from 2026-12-19 23:00 to 2026-12-20 01:00"),
        ("yesterday", "yesterday", "from 2026-12-23 00:00 to 2026-12-24 00:00"),
        ("3d", "02:00", "from 2026-12-21 09:30 to 2026-12-22 02:00"),
        ("3h", "10:00", "from 2026-12-24 06:30 to 09:30"),
        ("monday", "friday", "from 2026-12-21 00:00 to 2026-12-24 09:30"),
        ("monday", "monday", "from 2026-12-21 00:00 to 2026-12-22 00:00"),
        ("2026-12-04 18:00", "fri 17:00", "from 2026-12-04 18:00 to 2026-12-11 17:00"),
        ("2026-12-01", "last friday", "from 2026-12-01 00:00 to 2026-12-19 00:00"),
        ("23:00", "monday 01:00", "from 2026-12-20 23:00 to 2026-12-21 01:00"),
        ("20 dec", "31 dec", "from 2026-12-20 00:00 to 2026-12-24 09:30"),
        ("2024-12-30", "2 jan", "from 2024-12-30 00:00 to 2025-01-03 00:00"),
        ("90s", "now", "from 2026-12-24 09:28:30 to 09:30"),
        (None, "03:00", "up to 2026-12-24 03:00"),
    ],
)
def test_a_range_states_what_was_understood(start, end, expected):
    assert read(start, end).describe() == f"{expected} CET (UTC+01:00)"


def test_the_default_length_counts_back_from_the_end():
    assert read("", "03:00", zone=dt.UTC, default=3600).describe() == "from 2026-12-24 02:00 to 03:00 UTC"


def test_a_range_includes_both_readings_of_a_repeated_time():
    found = read("02:15", "02:45", now="2026-10-25 09:00")

    assert found.describe() == "from 2026-10-25 02:15 CEST (UTC+02:00) to 02:45 CET (UTC+01:00)"


def test_a_skipped_time_is_refused():
    with pytest.raises(BadOption, match="no 02:30 on 2026-03-29, because the clocks went forward"):
        read("02:30", now="2026-03-29 09:00")


def test_a_day_whose_midnight_was_skipped_starts_at_its_first_moment():
    found = read("today", now="2026-09-06 09:00", zone=ZoneInfo("America/Santiago"))

    assert found.describe() == "from 2026-09-06 01:00 to 09:00 UTC-03:00"


def test_a_range_can_be_typed_again_on_another_day_in_another_zone():
    found = read("02:00", "1.5s")

    assert read(*found.as_typed(), now="2027-01-05 00:00", zone=dt.UTC)[:2] == found[:2]


@pytest.mark.parametrize(
    ("start", "end", "message"),
    [
        ("03/04/2026", None, "ambiguous. Write the date as 2026-03-04 or 2026-04-03"),
        ("12/11", None, "ambiguous"),
        ("24.12.26", None, "ambiguous"),
        ("2", None, "02:00 for a time of day, or 2h for an age"),
        ("25:00", None, "not a valid time"),
        ("13pm", None, "not a valid time"),
        ("2026-02-30", None, "not a valid time"),
        ("02:00+99:00", None, "not a valid time"),
        ("0001-01-01", None, "the year must be"),
        ("02:00 XYZ", None, "is not a time. Write 02:00"),
        ("02:00 IST", None, r"ambiguous. Write the zone as UTC\+01:00 or"),
        ("Mon 2026-12-24", None, "2026-12-24 is a Thursday"),
        ("90", None, "needs a unit. Write 90m or 90h"),
        ("9:00-17:00", None, "is a range. Give '9:00' as the start and '17:00' as the end"),
        ("02:00-03:00", None, "is a range.*UTC-03:00"),
        ("02:00:00 -03:00", None, "is a range"),
        (None, "yesterday 22:00-02:00", "is a range"),
        ("2026-12-23 09:00-11:00", None, "is a range"),
        ("2026-12-23T09:00-17:00", None, "is a range"),
        ("9am – 5pm", None, "is a range"),
        ("monday to friday", None, "is a range"),
        ("9:00-11", None, "ambiguous"),
        ("9" * 100_000, None, "is not a time"),
        ("today 23:00", None, "in the future. It is now 2026-12-24 09:30 CET"),
        ("1h", "2h", "must start before it ends"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_time_that_cannot_be_understood_is_refused(start, end, message):
    with pytest.raises(BadOption, match=message):
        read(start, end)
