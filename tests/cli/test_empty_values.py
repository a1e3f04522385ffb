"""A variable that is empty by mistake makes no command act on other jobs."""

import pytest


@pytest.mark.parametrize(
    ("command", "env", "source"),
    [
        (["purge", "default", "--yes", "--url", ""], {}, "--url"),
        (["purge", "default", "--yes", "--url= \r"], {}, "--url"),
        (["purge", "default", "--yes", "--app", ""], {}, "--app or DIBS_APP"),
        (["purge", "default", "--yes"], {"DIBS_APP": ""}, "--app or DIBS_APP"),
        (["purge", "default", "--yes"], {"DIBS_URL": ""}, "DIBS_URL"),
        (["dead", "drop", "--all", "--yes", "--app", ""], {}, "--app or DIBS_APP"),
        (["cancel", "--task", "tasks.add", "--yes", "--from", ""], {}, "--from"),
        (["cancel", "--task", "tasks.add", "--yes", "--to", ""], {}, "--to"),
        (["move", "sqlite:///queue.db", "sqlite:///new.db", "--yes", "--app", ""], {}, "--app or DIBS_APP"),
        (["enqueue", "tasks:app.add", "1"], {"DIBS_URL": " "}, "DIBS_URL"),
        (["doctor"], {"DIBS_URL": ""}, "DIBS_URL"),
        (["worker", "tasks", "--burst", "--url", ""], {}, "--url"),
        (["worker", "tasks", "--burst", "-p", "1"], {"DIBS_URL": ""}, "DIBS_URL"),
    ],
    ids=str,
)
def test_an_empty_value_is_refused_and_changes_nothing(shell, command, env, source):
    shell.ok("enqueue", "tasks:app.add", "1")

    assert f"{source} is empty" in shell.refused(*command, **env)

    assert [job["status"] for job in shell.ok("jobs", "--json").json()["jobs"]] == ["ready"]
    assert [file.name for file in shell.directory.glob("*.db")] == ["queue.db"]


def test_an_empty_variable_does_not_matter_if_an_option_replaces_it(shell):
    shell.ok("enqueue", "tasks:app.add", "1")

    listed = shell.ok("jobs", "--json", "--url", "sqlite:///queue.db", "--app", "tasks", DIBS_URL="", DIBS_APP="")

    assert len(listed.json()["jobs"]) == 1
