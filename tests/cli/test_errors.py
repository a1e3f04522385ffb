"""`dibs errors`, and `--error` in the commands that it suggests."""

import shlex

import pytest

from dibs import BadOption
from dibs.brokers.tables.ledger import releases
from dibs.model.message import Message
from tests.cli.conftest import bury


def test_a_group_is_shown_with_its_release_and_the_suggested_commands_select_only_it(shell):
    ids = shell.make_dead("boom", "bang \x1b[2J")
    bury(shell, Message(body=b"x", queue="odd", id="other"))
    app = shell.open()
    began = app.control.errors().groups[0].began
    with app.broker._engine.session() as session, session.write():
        releases.add(session.connection, "fragile", "v1", began - 2000)
        releases.add(session.connection, "fragile", "v2\x1b[2J", began - 1000)
    app.close()

    group, _ = shell.ok("errors", "--json").json()["groups"]
    out = shell.ok("errors", "--task", "fail", "--from", "3h").out
    *_, jobs, replay = (shlex.split(line.partition(":")[2])[1:] for line in out.splitlines()[-3:])

    assert (group["dead"], group["letters"], group["began_with_release"]) == (2, 2, True)
    assert f"{group['id']}  tasks.fail  2 dead, 0 retried, 2 dead letters now\n" in out
    assert "\n  latest: ValueError: bang \\x1b[2J\n" in out
    assert "conftest.py in fail: raise ValueError(text)" in out
    assert "with release v2\\x1b[2J;" in out
    assert "unreadable" not in out
    assert {job["id"] for job in shell.ok(*jobs, "--json").json()["jobs"]} == set(ids)
    assert [letter["id"] for letter in shell.ok("dead", "list", "--error", group["id"], "--json").json()] == ids
    assert shell.ok(*replay, "--yes").out.startswith("replayed 2")
    assert "No matching dead letter is in the group" in shell.ok("dead", "drop", "--error", group["id"]).err
    assert shell.counts("odd").dead == 1


def test_an_empty_range_is_stated_with_what_lies_outside_it(shell):
    shell.make_dead("boom")

    out = shell.ok("errors", "--from", "5h", "--to", "4h").out

    assert out.startswith("No errors from ")
    assert "dibs errors --from 30d" in out
    assert "left 1 dead letter outside this range" in out
    assert "They are kept for 30 days" in shell.ok("errors", "--from", "50d", "--to", "40d").out


@pytest.mark.parametrize("error", ["", "KeyError", "12345", None, 5])
def test_a_wrong_id_changes_nothing(shell, error):
    shell.make_dead("boom")
    app = shell.open()

    with pytest.raises(BadOption, match=r"is not the id of a group|must have a value"):
        app.control.drop(error=error)

    assert len(app.control.dead()) == 1
    app.close()


def test_a_group_counts_its_causes_and_does_not_blame_the_first_release(shell):
    app = shell.open()

    @app.task(name="sync", retries=0)
    def sync(number):
        raise ExceptionGroup("many", [KeyError(7) if number else OSError()])

    app.enqueue_many([sync.prepare(number) for number in range(3)])
    app.drain()
    began = app.control.errors().groups[0].began
    with app.broker._engine.session() as session, session.write():
        releases.add(session.connection, "default", "v1", began - 1000)
    app.close()

    out, summary = shell.ok("errors").out, shell.ok("dead", "list").out

    assert "causes in 3 recent jobs: KeyError (2), OSError (1)\n" in out
    assert "under release v1;" in out
    assert "latest error" in summary
    assert shell.ok("dead", "list", "--json").json()[0]["error"] == "ExceptionGroup: many (1 sub-exception)"
