"""`app.control`, in its plain and async forms."""

import asyncio
from contextlib import closing

import pytest

from dibs import BadOption, Prefix, UnknownQueue
from tests.conformance.asking import drain_until, found, snapshot
from tests.support.waiting import until


@pytest.fixture
def control(app):
    """The control of an app whose jobs a1, a2, b1 and b2 are dead, in the queues a and b."""
    fail = app.task(name="fail", queue="a", tags="order", retries=0)(lambda order: 1 / 0)
    app.queue("b", type="quorum")
    jobs = [fail.using(queue=queue, id=f"{queue}{n}").enqueue(40 + n) for queue in "ab" for n in (1, 2)]
    drain_until(app, "dead", *jobs)
    until(lambda: len(app.control.dead()) == 4)
    return app.control


def ids(letters):
    return sorted(letter.id for letter in letters)


def test_dead_letters_are_listed_by_id_filter_and_page(control):
    (first,) = control.dead(queue="a", limit=1)

    assert (first.task, first.queue, list(first.tags)) == ("fail", "a", ["order"])
    assert ids([first, *control.dead(queue="a", after=first.id)]) == ["a1", "a2"]
    assert ids(asyncio.run(control.adead(tags={"order": 41}))) == ["a1", "b1"]
    assert ids(control.dead("a1", ["a2"], tags={"order": 42}, reason="failed", newer=3600)) == ["a2"]
    assert control.dead(first.id, older=first.died_at) == []
    assert len(control.dead(limit=3)) == 3
    with pytest.raises(UnknownQueue):
        control.dead(queue="nowhere")


def test_replay_and_drop_change_only_the_selected_letters(app, control):
    assert asyncio.run(control.areplay("b1")) == 1
    assert asyncio.run(control.adrop(queue="a", tags={"order": 42})) == 1
    until(lambda: ids(control.dead()) == ["a1", "b2"])

    assert control.drop(tags={"order": Prefix("4")}, queue="b", status="dead") == 1
    assert control.replay(all=True, status="dead") == 1
    until(lambda: sorted(found(app, tags={"order": Prefix("")})) == ["a1", "b1"])


def test_an_empty_or_invalid_filter_touches_nothing(control):
    invalid = [{"queue": None}, {"task": ""}, {"tags": {}}, {"tags": {"order": None}}, {"older": None}]
    invalid += [{"status": "ready"}, {"status": []}, {"tag": {"order": 1}}, {"all": True, "task": "other"}]
    invalid += [{"reason": ""}, {"tags": {"order": ""}}]
    for change in (control.replay, control.drop):
        for filters in [
            {},
            {"all": "no"},
            {"status": "dead"},
            *invalid,
            *({"queue": "a"} | each for each in invalid),
        ]:
            with pytest.raises(BadOption):
                change(**filters)
        for job_id in (None, [None], {}):
            with pytest.raises(BadOption):
                change(job_id, queue="a")
        assert change([], queue="a") == 0

    until(lambda: len(control.dead()) == 4)


def test_queues_are_counted_paused_resumed_and_purged(app):
    def state():
        return [(each.name, each.ready, each.is_paused) for each in asyncio.run(app.control.aqueues())]

    app.task(name="work")(lambda: None).enqueue()

    asyncio.run(app.control.apause("default"))
    until(lambda: state() == [("default", 1, True)])
    with pytest.raises(BadOption, match="drop"):
        app.control.purge("default", "dead")
    assert asyncio.run(app.control.apurge("default")) == 1
    asyncio.run(app.control.aresume("default"))
    until(lambda: state() == [("default", 0, False)])


def test_workers_are_listed_and_count_as_consumers(app):
    app.queue("a")
    with closing(app.broker.consume(["a"], limit=1)) as consumer:
        consumer.show(snapshot("host:1"))

        until(lambda: [each.worker for each in asyncio.run(app.control.aworkers())] == ["host:1"])
        until(lambda: [each.consumers for each in app.control.queues()] == [1])
