"""`dibs schedules`."""

from contextlib import closing

import pytest

from tests.support.stored_schedules import TICKS, record, store, store_each_status
from tests.support.waiting import until
from tests.support.worlds import open_app


@pytest.fixture
def app(shell):
    with closing(shell.open()) as made:
        store_each_status(made)
        yield made


def test_a_schedule_is_listed_paused_run_resumed_and_removed(shell, shared_world):
    with open_app(shared_world, shell) as app:
        assert shell.dibs("schedules", "run", "daily").code != 0
        store_each_status(app)

        assert {each["name"]: each["status"] for each in shell.ok("schedules", "--json").json()} == {
            "broken": "failing",
            "daily": "active",
            "held": "paused",
            "late": "overdue",
            "shop.digest": "asleep",
        }
        assert shell.ok("schedules", "pause", "daily").out == "paused daily\n"
        until(lambda: app.schedules.get("daily").is_paused)
        job_id = shell.ok("schedules", "run", "daily").out.strip()
        until(lambda: [job.id for job in app.jobs(task="shop.digest").jobs] == [job_id])
        shell.ok("schedules", "resume", "daily")
        until(lambda: not app.schedules.get("daily").is_paused)
        shell.ok("schedules", "remove", "daily", "--yes")
        until(lambda: "daily" not in app.schedules)


@pytest.mark.usefixtures("app")
def test_rules_times_and_ticks_are_shown_in_the_zone_of_the_rule(shell):
    listed, page = (" ".join(shell.ok("schedules", *words).out.split()) for words in ([], ["show", "daily"]))
    (late,) = shell.ok("schedules", "--status", "overdue", "--json").json()

    assert "daily active 0 3 * * * Europe/Berlin Fri 2100-01-01 03:00:00 CET 1 skipped, 2 done, 1 dead" in listed
    assert "unknown-task" in listed
    assert "Tue 2100-01-05 03:00:00 CET (in " in page
    assert "Thu 2020-01-02 03:00:00 CET dead daily@2020-01-02T02:00:00Z" in page
    assert late["rule"] == "every 1h 30m"
    assert late["next"][0] < "2021" < late["next"][1]


def test_private_arguments_and_unknown_zones_are_left_out(shell, app):
    store(app, record("mars", times=("0 3 * * *", "Mars/Olympus"), private=True, last_success=1000))

    page, shown = shell.ok("schedules", "show", "mars").out, shell.ok("schedules", "--json", "show", "mars").json()

    assert "private: not shown" in page
    assert (shown["status"], shown["zone"], shown["next"], shown["body"]) == ("failing", "Mars/Olympus", [], None)


def test_a_wrong_name_or_a_missing_confirmation_changes_nothing(shell, app):
    store(app, record("shop.example"))
    before = list(app.schedules)

    assert "Did you mean 'late'?" in shell.refused("schedules", "pause", "daily", "latte")
    assert "No schedule 'example'" in shell.refused("schedules", "remove", "example", "--yes")
    assert "--yes" in shell.refused("schedules", "remove", "daily", code=3)
    assert list(app.schedules) == before


def test_a_name_may_be_padded_or_be_the_short_name_of_its_task(shell, app):
    store(app, record("late "))

    ran = shell.ok("schedules", "pause", " daily ", "--url", app.url, "digest", "late ", "daily\r")

    assert ran.out == "paused daily\npaused shop.digest\npaused late \n"


def test_alternating_outcomes_do_not_widen_the_list(shell, app):
    store(app, record("slow", ticks=TICKS[-2:] * 5))

    assert " 1 skipped, 1 done, 1 skipped, 1 done, … " in shell.ok("schedules").out


def test_an_empty_list_without_an_app_says_that_namespaces_are_left_out(shell):
    with closing(shell.open()) as app:
        store(app, record("daily"))
        app.schedules.remove("daily")

    assert "no schedules (those of an app with a namespace need --app)" in shell.ok("schedules").out
