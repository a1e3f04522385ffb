"""`dibs tasks`, and the release that a worker reports."""

from contextlib import closing

from dibs.ledger.periods import HOUR, floor
from dibs.model.message import now_ms
from tests.support.settling import done, settle
from tests.support.sql_tables import ADD_MINUTE


def printed(shell, *arguments):
    return shell.ok("tasks", *arguments).out


def test_a_workers_runs_and_release_are_shown_with_the_next_steps(shell):
    shell.ok("enqueue", "tasks:app.fail")
    shell.ok("worker", "tasks:app", "--burst", "-p", "1", DIBS_RELEASE=" 1.5\x1b[2J\n0 ")

    lines = shell.ok("tasks").out.splitlines()

    assert lines[1].startswith("Runs from ")
    assert lines[3].split()[:3] == ["tasks.fail", "1", "1"]
    assert lines[4].startswith("Release 1.5\\x1b[2J 0 started at ")
    assert "dibs jobs --task tasks.fail --from " in lines[5]
    assert "dibs errors --from " in lines[6]
    assert shell.ok("tasks", "--json").json()["releases"][0]["name"] == "1.5\x1b[2J\n0"


def test_an_empty_or_incomplete_answer_says_why(shell):
    at = floor(now_ms(), HOUR) - 3 * HOUR
    with closing(shell.open()) as app:
        settle(app.broker, *(done(f"large{number}", at, 20) for number in range(30)), done("small", at, 10))
        with app.broker._engine.session() as session, session.write():  # as an older worker would
            session.connection.executemany(ADD_MINUTE, [(at - hours * HOUR, 0, None) for hours in (5, 6)])

    assert "No run has ended in this range.\nLook further back: dibs tasks --from 30d" in printed(
        shell, "--from", "3d", "--to", "2d"
    )
    assert "they are kept for 30 days" in printed(shell, "--from", "50d", "--to", "40d")
    assert "starts later than asked" in printed(shell, "--from", "50d")
    assert "1 more task is listed with --all" in printed(shell, "--from", "5h")
    assert "small" in printed(shell, "--from", "5h", "--all")
    assert "At least 2 runs are missing" in printed(shell, "--from", "12h", "--to", "6h")
