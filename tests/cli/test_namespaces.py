"""Commands on an SQLite file that several apps share."""

from contextlib import closing

import pytest

from dibs import Dibs


@pytest.fixture
def billing(shell):
    shell.make_dead("ours")
    with closing(Dibs(f"sqlite:///{shell.directory}/queue.db", namespace="billing")) as app:
        charge = app.task(name="charge", retries=0)(lambda: 1 / 0)
        charge.enqueue()
        app.drain()
        charge.enqueue()
        yield app


def test_a_command_without_an_app_shows_all_and_names_the_namespaces_before_it_deletes(shell, billing):
    queues = [queue["name"] for queue in shell.ok("queues", "--json").json()]
    declined = [
        shell.dibs("dead", "drop", "--all"),
        shell.dibs("move", "sqlite:///queue.db", "sqlite:///other.db"),
    ]

    assert queues == ["billing.default", "fragile"]
    assert [(ran.code, "jobs of the namespace billing." in ran.err) for ran in declined] == [(3, True)] * 2


def test_a_command_with_an_app_leaves_other_apps_alone(shell, billing):
    dropped = shell.ok("dead", "drop", "--all", "--yes", "--app", "tasks:app")
    shell.ok("move", "sqlite:///queue.db", "sqlite:///other.db", "--yes", "--app", "tasks:app")

    assert (dropped.out, dropped.err) == ("dropped 1\n", "")
    assert "billing" not in shell.dibs("doctor", "--app", "tasks:app", "--json").out.partition("findings")[2]
    assert [(queue.ready, queue.dead) for queue in billing.control.queues()] == [(1, 1)]
