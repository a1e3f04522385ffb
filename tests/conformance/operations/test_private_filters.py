"""An action by a filter reaches a private job, or is refused before anything is changed."""

import pytest

from dibs import Backoff, Bury, UsageError
from dibs.operations.arguments import ArgumentNames
from dibs.operations.finding import JobSearch
from tests.conformance.asking import drain_until, found
from tests.support.waiting import until


def work(user, how=""):
    if how:
        raise {"bury": Bury, "fail": ValueError}[how](how)


@pytest.fixture
def tasks(app):
    return [
        app.task(name=name, tags="user", private=name == "hidden", backoff=Backoff(first=3600, limit=3600))(work)
        for name in ("hidden", "shown")
    ]


@pytest.mark.parametrize("most_tagged", [0, 100])
def test_a_cancel_by_tag_reaches_a_private_job_or_is_refused(app, world, tasks, most_tagged, monkeypatch):
    monkeypatch.setattr("dibs.brokers.tables.ledger.unfinished._MOST_TAGGED", most_tagged)
    hidden, shown = tasks
    own, other, plain = hidden.enqueue(7), hidden.enqueue(8), shown.enqueue(7)
    until(lambda: len(found(app)) == 3)

    assert app.control.cancel(tags={"order": 7}) == 0
    if world.name == "rabbitmq":
        with pytest.raises(UsageError, match=r"private job of hidden .* by id, or add a filter on another task"):
            app.control.cancel(tags={"user": 7})
        assert not any(record.count for record in app.control.audit())
        assert app.control.cancel(tags={"user": 7}, task="shown") == app.control.cancel(own.id) == 1
    else:
        assert app.control.cancel(tags={"user": 7}) == 2

    drain_until(app, "done", other)
    drain_until(app, "cancelled", own, plain)


def test_a_retry_by_tag_reaches_a_private_job_or_is_refused(app, world, tasks):
    jobs = [tasks[0].enqueue(user, "fail") for user in (7, 8)]
    drain_until(app, "delayed", *jobs)

    if world.name == "rabbitmq":
        with pytest.raises(UsageError, match="private job of hidden"):
            app.control.retry(tags={"user": 7})
    else:
        assert app.control.retry(tags={"user": 7}) == 1
        assert [job.status() for job in jobs] == ["ready", "delayed"]


def test_private_dead_letters_are_selected_by_tag(app, tasks):
    jobs = [tasks[0].enqueue(user, "bury") for user in (7, 8, 9)]
    drain_until(app, "dead", *jobs)

    assert [(letter.id, letter.tags) for letter in app.control.dead(tags={"user": 7})] == [(jobs[0].id, {})]
    assert app.control.replay(tags={"user": 7}) == app.control.drop(tags={"user": 8}) == 1
    assert [letter.id for letter in app.control.dead()] == [jobs[2].id]


def test_the_tag_of_a_flow_cancels_its_private_jobs(app, tasks):
    hidden, _ = tasks
    waiting = hidden.using(after=hidden.using(delay=3600).prepare(1)).enqueue(2)
    stalled = hidden.using(after=hidden.prepare(3, "bury")).enqueue(4)
    drain_until(app, "dead", stalled)

    assert [app.control.cancel(tags={"dibs-flow": job.id}) for job in (waiting, stalled)] == [2, 1]

    drain_until(app, "cancelled", waiting, stalled)


@pytest.mark.parametrize("has_app", [True, False])
def test_an_action_by_the_argument_of_a_private_job_is_refused(app, tasks, has_app):
    jobs = [task.enqueue(7, how="fail") for task in tasks]
    until(lambda: len(found(app)) == 2)

    def select(**filters):
        search = JobSearch(app.broker, ArgumentNames(app.tasks if has_app else {}), filters)
        return [job.id for job in search.read_all(frozenset({"ready"}), prefers_tags=True).jobs]

    with pytest.raises(UsageError, match="private job of hidden may match, but its how cannot"):
        select(tags={"how": "fail"})
    assert select(tags={"how": "fail"}, task="shown") == [jobs[1].id]
