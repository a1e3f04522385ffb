"""`dibs audit`, and `--from` and `--to` of `dibs jobs`."""

import re
import shlex
from contextlib import closing

from dibs import Dibs


def test_the_audit_shows_one_line_for_each_command(shell):
    shell.make_dead("a", "b")
    shell.ok("dead", "replay", "--task", "tasks.fail", "--yes", SUDO_USER="ada")
    shell.ok("pause", "fragile", "other", SUDO_USER="\x1b[2Jbob")

    lines = shell.ok("audit", TZ="Asia/Kolkata").out.splitlines()
    page = shell.ok("audit", "--limit", "1", "--json").json()

    assert re.fullmatch(r"Actions from .* IST \(UTC\+05:30\)", lines[0])
    assert re.search(r"\\x1b\[2Jbob \(unverified\) +cli on \S+ +pause +- +fragile, other$", lines[2])
    assert re.search(r"ada \(unverified\) +cli on \S+ +replay +2 +fragile \(task tasks.fail\)$", lines[3])
    assert len(lines) == 4
    assert page["has_more"]
    assert [(each["action"], each["targets"]) for each in page["records"]] == [("pause", ["fragile", "other"])]


def test_an_empty_range_says_what_to_try(shell):
    shell.make_empty()

    ran = shell.ok("audit", "--from", "2020-12-24 02:00", "--to", "3am", TZ="UTC")

    assert ran.out == "Actions from 2020-12-24 02:00 to 03:00 UTC\nno actions\n"
    assert ran.err.endswith(": dibs audit\n")


def test_an_app_sees_the_actions_on_its_own_namespace(shell):
    url = f"sqlite:///{shell.directory}/queue.db"
    with closing(Dibs(url, namespace="shop")) as shop, closing(Dibs(url)) as plain:
        plain.control.pause("reports")
        shop.control.pause("emails")
        shell.ok("resume", "shop.emails")

        everything = shell.ok("audit", "--json").json()["records"]

        assert [each.action for each in shop.control.audit()] == ["resume", "pause"]
        assert [each.targets for each in plain.control.audit()] == [("reports",)]
        assert [each["namespace"] for each in everything] == ["shop", "shop", ""]


def test_jobs_are_listed_by_range_and_the_next_page_keeps_it(shell):
    first, second = shell.make_dead("a", "b")

    past = shell.ok("jobs", "--from", "2020-12-24 23:00", "--to", "01:00", TZ="Europe/Berlin")
    recent = shell.ok("jobs", "--from", "1h", "--to", "now", "--limit", "1")
    following = shlex.split(recent.err.partition("Continue with: dibs ")[2])
    rest = shell.ok(*following, "--json").json()

    assert past.out.endswith("from 2020-12-24 23:00 to 2020-12-25 01:00 CET (UTC+01:00)\nno jobs\n")
    assert second in recent.out
    assert [job["id"] for job in rest["jobs"]] == [first]
    assert rest["from"] is not None
    assert "--to" in following


def test_an_ambiguous_range_is_refused(shell):
    assert "2026-03-04 or 2026-04-03" in shell.refused("jobs", "--from", "03/04/2026")
    assert "cannot be combined" in shell.refused("jobs", "--to", "now", "--since", "1h")
    assert "cannot be combined" in shell.refused("jobs", "--to", "02:00", "--follow")
