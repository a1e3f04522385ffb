"""`Cron` and `Every`: a table of cases, comparisons with a walk through every minute and with cronsim, bad input."""

import os
import pickle
import random
import re
import subprocess
import sys
from datetime import UTC, date, datetime, timedelta
from itertools import takewhile
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim

from dibs import BadOption, Cron, Every
from dibs.schedules.records import _parse_rule

MINUTE, DAY = timedelta(minutes=1), timedelta(days=1)
CASES = [
    [cell.replace("\\t", "\t").replace("\\n", "\n") for cell in line.split("\t")]
    for line in Path(__file__).with_name("cron_cases.tsv").read_text(encoding="utf-8").splitlines()[1:]
]
CLOCK_CHANGES = {
    "Europe/Berlin": ("2025-03-30", "2025-10-26"),
    "Europe/Dublin": ("2025-03-30", "2025-10-26"),
    "America/Havana": ("2025-03-09", "2025-11-02"),
    "America/Nuuk": ("2024-03-31", "2024-10-27"),
    "America/St_Johns": ("2010-03-14", "2010-11-07"),  # at 00:01, so the date goes back
    "Antarctica/Troll": ("2025-03-30", "2025-10-26"),
    "Australia/Lord_Howe": ("2025-04-06", "2025-10-05"),
    "Pacific/Chatham": ("2025-04-06", "2025-09-28"),
    "Pacific/Apia": ("2011-12-30",),  # a whole day is skipped
}


def ticks(rule, start, count):
    moment = datetime.fromisoformat(start)
    return [(moment := rule.after(moment)).isoformat() for _ in range(count)]


@pytest.mark.parametrize("case", CASES, ids=lambda case: " ".join(case[:2]))
def test_cron_follows_the_table(case):
    expression, zone, start, expected, why = case

    if expected == "error":
        with pytest.raises(BadOption, match=r"Example: Cron|such as 'Europe/Berlin'"):
            Cron(expression, zone=zone)
    else:
        assert ticks(Cron(expression, zone=zone), start, len(expected.split())) == expected.split(), why


def random_field(dice, low, high, *, has_star_steps):
    """Return a field and its values, without the help of the parser."""
    first, last = sorted(dice.sample(range(low, high + 1), 2))
    step = dice.randint(1, high // 2)
    some = dice.sample(range(low, high + 1), high // 2)
    forms = [
        ("*", range(low, high + 1)),
        (f"{first}-{last}", range(first, last + 1)),
        (f"{low}-{last}/{step}", range(low, last + 1, step)),
        (",".join(map(str, some)), some),
    ]
    return dice.choice(forms + [(f"*/{step}", range(low, high + 1, step))] * has_star_steps)


def walk(clock, texts, values):
    """Yield the ticks as a cron daemon finds them, which reads the local clock once a minute."""
    minutes, hours, days, weekdays = values
    combine = all if "*" in texts[2:] else any
    latest = clock[0][1]
    for moment, wall in clock[1:]:
        passed = []
        while latest < wall:
            passed.append(latest := latest + MINUTE)
        for each in [wall] if texts[1].startswith("*") else passed:
            is_time = each.minute in minutes and each.hour in hours
            if is_time and combine([each.day in days, each.isoweekday() % 7 in weekdays]):
                yield moment
                break


@pytest.mark.parametrize(("zone", "day"), [(zone, day) for zone, days in CLOCK_CHANGES.items() for day in days])
def test_cron_agrees_with_a_walk_through_every_minute(zone, day):
    dice = random.Random(zone + day)
    start = datetime.fromisoformat(f"{day}T00:00Z") - DAY
    moments = [start + number * MINUTE for number in range(2 * 1440)]
    clock = [(moment, moment.astimezone(ZoneInfo(zone)).replace(tzinfo=None)) for moment in moments]
    change = next(moment for moment, wall in clock if wall - clock[0][1] != moment - start)

    for _ in range(15):
        fields = [random_field(dice, 0, high, has_star_steps=True) for high in (59, 23)]
        fields += [random_field(dice, *bounds, has_star_steps=False) for bounds in ((1, 31), (0, 6))]
        texts, values = zip(*fields, strict=True)
        rule = Cron("{} {} {} * {}".format(*texts), zone=zone)
        expected = list(walk(clock, texts, values))
        near_change = [change + dice.uniform(-150, 150) * MINUTE for _ in range(15)]

        for moment in (start, change - MINUTE, change, *near_change, *dice.sample(moments, 10)):
            found = rule.after(moment.astimezone(ZoneInfo(zone))).astimezone(UTC)
            wanted = next((tick for tick in expected if tick > moment), None)
            assert (found if found <= moments[-1] else None) == wanted, (rule, moment)


@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin", "America/New_York", "Australia/Sydney"])
@pytest.mark.parametrize(
    "days",
    [
        "L * *",
        "15,L 2-4 *",
        "L * 1",
        "* * 5L",
        "* * 0L",
        "* * 7L,3",
        "* * 1#1",
        "* * 0#1,7#2",
        "* * 4#5",
        "1 * 2#3,6L",
    ],
)
def test_days_that_count_from_an_end_of_the_month_agree_with_cronsim(days, zone):
    """Clocks change at about 02:30 on the first, the second or the last Sunday of a month."""
    start, end = (datetime(year, 1, 1, tzinfo=ZoneInfo(zone)) for year in (2023, 2033))
    expected = [tick.isoformat() for tick in takewhile(end.__gt__, CronSim(f"30 2 {days}", start))]

    assert len(expected) >= 40
    assert ticks(Cron(f"30 2 {days}", zone=zone), start.isoformat(), len(expected)) == expected


@pytest.mark.parametrize(
    ("written", "shown", "numbers"),
    [
        ("l JUL *", "L jul *", "L 7 *"),
        ("* * FRIL,Mon#1", "* * friL,mon#1", "* * 5L,1#1"),
        ("* * sunl", "* * sunL", "* * 7l"),
    ],
)
def test_the_end_of_a_month_is_accepted_in_any_case_and_shown_as_a_capital(written, shown, numbers):
    rule = Cron(f"0 9 {written}")

    assert rule.expression == f"0 9 {shown}"
    assert rule == Cron(f"0 9 {written.swapcase()}")
    assert ticks(rule, "2027-01-01T00:00Z", 12) == ticks(Cron(f"0 9 {numbers}"), "2027-01-01T00:00Z", 12)


@pytest.mark.parametrize(
    ("rule", "start", "expected"),
    [
        (Cron("0 0 29 2 *"), "2096-03-01T00:00Z", "2104-02-29T00:00:00"),
        (Cron("0 0 30 2 mon"), "2026-01-01T00:00Z", "2026-02-02T00:00:00"),
        (Cron("0 0 L 2 *"), "2099-03-01T00:00Z", "2100-02-28T00:00:00"),
        (Cron("0 0 30,L 2 *"), "2027-03-01T00:00Z", "2028-02-29T00:00:00"),
        (Cron("0 0 30 2 mon#1"), "2026-01-01T00:00Z", "2026-02-02T00:00:00"),
        (Cron("0 0 * 2 mon#5"), "2072-03-01T00:00Z", "2112-02-29T00:00:00"),
        (Cron("*/60 */24 * * *"), "2026-01-01T00:00Z", "2026-01-02T00:00:00"),
        (Every(minutes=5), "2026-01-01T10:04:59.999999+02:00", "2026-01-01T08:05:00"),
        (Every(minutes=5), "2026-01-01T10:05Z", "2026-01-01T10:10:00"),
        (Every(hours=1, minutes=30), "2026-01-01T02:00Z", "2026-01-01T03:00:00"),
        (Every(weeks=1), "2026-01-02T00:00Z", "2026-01-08T00:00:00"),
        (Every(seconds=4 / 3), "1970-01-01T00:00Z", "1970-01-01T00:00:01.333000"),
    ],
    ids=str,
)
def test_the_next_tick_is_in_utc_by_default(rule, start, expected):
    assert ticks(rule, start, 1) == [f"{expected}+00:00"]


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("Cron('')", "got 0"),
        ("Cron(None)", "must be a string"),
        ("Cron('0 0 9 * * *')", "Every(seconds=30)"),
        ("Cron('0 9 * * * /usr/bin/backup')", "Leave out the command"),
        ("Cron('0 9 * * mon, wed')", "no spaces"),
        ("Cron('CRON_TZ=Asia/Tokyo 0 9 * * *')", "zone="),
        ("Cron('0 9 * * * Asia/Tokyo')", "zone="),
        ("Cron('@every 5m')", "Every(minutes=5)"),
        ("Cron('@reboot')", "on_start"),
        ("Cron('0 0 LW * *')", "check the date in the task"),
        ("Cron('0 0 15W * *')", "check the date in the task"),
        ("Cron('0 0 L-2 * *')", "check the date in the task"),
        ("Cron('0 0 28-L * *')", "L alone or in a list"),
        ("Cron('0 0 L/2 * *')", "L alone or in a list"),
        ("Cron('0 0 5L * *')", "belong in the weekday field"),
        ("Cron('0 0 mon#1 * *')", "belong in the weekday field"),
        ("Cron('0 0 * * L')", "friL for its last Friday"),
        ("Cron('0 0 * * L5')", "friL for its last Friday"),
        ("Cron('0 0 * * fri#L')", "friL for its last Friday"),
        ("Cron('0 0 * * mon#0')", "#1 to #5"),
        ("Cron('0 0 * * mon#6')", "#1 to #5"),
        ("Cron('0 0 * * mon-fri#1')", "one weekday"),
        ("Cron('0 0 * * 8L')", "must be 0-7"),
        ("Cron('0 0 * * jul')", "must be 0-7"),
        ("Cron('0 0 all * *')", "must be 1-31"),
        ("Cron('99 0 * * 9')", "minute '99'"),
        ("Cron('0 0 * * fridayL')", "friL for its last Friday"),
        ("Cron('0 L * * *')", "must be 0-23"),
        ("Cron('0 0 L * ?')", "* instead of ?"),
        ("Cron('0 0 ? * 6L')", "Sunday as 1"),
        ("Cron('0 0 ? * 2#1')", "Sunday as 1"),
        ("Cron('0 0 */2 * 5L')", "1-31/2"),
        ("Cron('0 0 L * * #monthly')", "Leave out the"),
        ("Cron('0 0 ? * mon')", "* instead of ?"),
        ("Cron('0 17-9 * * *')", "write 17-23,0-9"),
        ("Cron('0 22-6/2 * * *')", "write 22,0,2,4,6."),
        ("Cron('0 0 * * fri-tue/2')", "write 5,7,2."),
        ("Cron('0 3 * * * php artisan report')", "Leave out the command"),
        ("Cron('0 3 * * * sh jobs/report a, b')", "Leave out the command"),
        ("Cron('@daily root backup')", "Leave out the command"),
        ("Cron('0 3 * * * # nightly')", "Leave out the comment"),
        ("Cron('- cron: \"30 5 * * 1,3\"')", "without a key or quotes"),
        ("Cron('\"*/5 * * * *\"')", "without a key or quotes"),
        ("Cron('cron(0 10 ? * 2 *)')", "Sunday as 1"),
        ("Cron('0 0 10 ? * 2')", "Sunday as 1"),
        ("Cron('0 10 ? * 2')", "Sunday as 1"),
        ("Cron('rate(5 minutes)')", "Every(minutes=5)"),
        ("Cron('H 3 * * *')", "H is not supported"),
        ("Cron('0,' * 10**6)", "the limit is 10,000"),
        ("Cron('@daily', zone='PST')", "'America/Los_Angeles'"),
        ("Cron('0 9 * * monday')", "sun, mon"),
        ("Cron('*/0 * * * *')", "must be 1-60"),
        ("Cron('*/90 * * * *')", "Every(minutes=90)"),
        ("Cron('9' * 5000 + ' * * * *')", "must be 0-59"),
        ("Cron('0 0 */2 * mon')", "1-31/2"),
        ("Cron('0 0 31 4 *')", "at most 30 days"),
        ("Cron('@daily', zone='tokyo')", "Did you mean 'Asia/Tokyo'?"),
        ("Cron('@daily', zone='UTC+2')", "Etc/GMT-2"),
        ("Cron('@daily', zone='Europe')", "unknown time zone"),
        ("Cron('@daily', zone='')", "unknown time zone"),
        ("Cron('@daily', zone='localtime')", "IANA"),
        ("Cron('@daily', zone=None)", "IANA"),
        ("Cron('@daily', catch_up=True)", "'last', 'none' or 'all'"),
        ("Cron('@daily', overlap='no')", "True or False"),
        ("Every(days=1, catch_up='all')", "overlap=True"),
        ("Every()", "Every(minutes=5)"),
        ("Every(seconds=0.9999)", "from 1 second"),
        ("Every(minutes=-5)", "minutes=-5"),
        ("Every(minutes='5')", "numbers"),
        ("Every(days=float('nan'))", "numbers"),
        ("Every(days=1e30)", "100 years"),
    ],
)
def test_an_invalid_rule_is_explained(code, text):
    with pytest.raises(BadOption, match=re.escape(text)):
        eval(code)


@pytest.mark.parametrize("rule", [Cron("@daily"), Every(days=1)], ids=str)
@pytest.mark.parametrize(
    "moment", [datetime.fromisoformat("2026-01-01"), date(2026, 1, 1), datetime.max.replace(tzinfo=UTC)], ids=str
)
def test_an_unusable_moment_is_refused(rule, moment):
    with pytest.raises(BadOption, match="datetime"):
        rule.after(moment)


@pytest.mark.parametrize(
    ("field", "weekdays"),
    [("0-0", {7}), ("sun-sun", {7}), ("7-0", {7}), ("fri-sun", {5, 6, 7}), ("0-7", set(range(1, 8)))],
)
def test_sunday_may_begin_and_end_a_range(field, weekdays):
    times = ticks(Cron(f"0 3 * * {field}"), "2027-01-01T00:00Z", 7)

    assert {datetime.fromisoformat(time).isoweekday() for time in times} == weekdays


@pytest.mark.parametrize(("zone", "place"), [("EST", "America/New_York"), ("MST", "America/Denver")])
def test_a_zone_without_the_summer_time_of_its_name_warns_only_where_it_is_written(zone, place):
    with pytest.warns(UserWarning, match=f"Write zone='{place}'") as caught:
        rule = Cron("0 9 * * *", zone=zone)

    assert [each.filename for each in caught] == [__file__]
    assert _parse_rule((rule.expression, zone), "last", False) == rule


def test_rules_are_values():
    rules = [Cron("@daily"), Cron("@daily", zone="Asia/Tokyo"), Cron("@daily", catch_up="none")]
    rules += [Every(seconds=1.5), Every(days=1), Every(days=1, overlap=True)]

    assert len(set(rules)) == len(rules)
    assert eval(repr(rules)) == pickle.loads(pickle.dumps(rules)) == rules
    assert Every(minutes=60) == Every(hours=1)
    assert Cron(" 0\t9 * * MON\n") == Cron("0 9 * * mon")


def test_only_zones_other_than_utc_need_time_zone_data():
    program = """
import sys, dibs
assert "dibs.schedules.cron_syntax" not in sys.modules
sys.modules["tzdata"] = None
print(dibs.Cron("@daily").zone)
dibs.Cron("@daily", zone="Europe/Berlin")
"""

    ran = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | {"PYTHONTZPATH": ""},
        capture_output=True,
        text=True,
        check=False,
    )

    assert ran.stdout == "UTC\n"
    assert ran.stderr.endswith("no time zone data. Install it: pip install tzdata\n")
