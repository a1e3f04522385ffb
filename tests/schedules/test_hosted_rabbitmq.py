"""Schedules on a server that allows only small messages or few connections."""

import random
from contextlib import closing

import pytest

from dibs import Every
from dibs.brokers.rabbitmq.ledger import health as standstill
from dibs.brokers.rabbitmq.schedules import log
from dibs.schedules.registrations import Registration
from tests.schedules.stage import Stage, history, stored
from tests.support.rabbit_node import Node
from tests.support.waiting import until
from tests.support.worlds_rabbitmq import RabbitWorld
from tests.tools.doctor.looking import found, look

MINUTELY = Every(minutes=1)

pytestmark = pytest.mark.rabbitmq


@pytest.fixture(scope="module")
def hosted(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("hosted"), config="max_message_size = 524288\n") as node:
        node.start()
        yield node


@pytest.fixture
def stage(hosted, monkeypatch):
    with closing(RabbitWorld(hosted)) as world, closing(Stage(world, monkeypatch)) as stage:
        yield stage


def large_call(app, number):
    """Return a call with 16 kB that cannot be compressed much."""
    return app.note.prepare(random.Random(number).randbytes(8000).hex())


def test_large_schedules_get_a_checkpoint_follow_their_task_and_tick(stage, monkeypatch, caplog):
    monkeypatch.setattr(log, "_CHECKPOINT_EVERY", 1000)
    old, new = stage.app(), stage.app(priority=9)
    for number in range(60):
        old.schedules.put(f"tenant-{number}", MINUTELY, large_call(old, number))

    stage.tick(new, minutes=1)

    assert len(stage.drain(new, 60)) == 60
    assert {run.priority for run in stage.runs} == {9}
    assert len(stored(stage.app())) == 60
    assert "max size" not in caplog.text


def test_declarations_that_are_too_large_are_reported_and_stop_no_stored_schedule(stage, caplog):
    app = stage.app()
    app.schedules.put("note", MINUTELY, app.note.prepare())
    for number in range(60):
        app.schedules.declare(f"tenant-{number}", MINUTELY, large_call(app, number))

    stage.start(app)
    stage.advance(minutes=1)

    until(lambda: history(app))
    finding = found(look(stage.world.url, namespace=stage.world.namespace))["worker-incomplete"]
    assert "Raise its max_message_size" in finding.why
    assert caplog.text.count("The schedules that this worker declares do not tick") == 1


def test_a_worker_without_a_connection_for_its_schedules_says_so_until_it_has_one(stage, hosted, monkeypatch, caplog):
    def limit(number):
        hosted.eval(f'rabbit_vhost_limit:parse_set(<<"/">>, "{{\\"max-connections\\": {number}}}", <<"guest">>).')

    monkeypatch.setattr(standstill, "_CHECK_EVERY", 0.05)
    app = stage.app(schedule=MINUTELY)
    worker = stage.start(stage.app())
    assert app.control.workers()[0].errors == {}
    limit(0)
    try:
        member = Registration(started=0, queues=("default",), declared=app.schedules._pack())
        worker.enter_context(closing(worker.consumer.schedule(member)))
        until(lambda: app.control.workers()[0].errors)
        errors = app.control.workers()[0].errors
    finally:
        limit(-1)

    assert "connection limit (0) is reached" in errors["schedules"]
    until(lambda: stored(app) and not app.control.workers()[0].errors)
    assert caplog.text.count("This worker's schedules cannot start") == 1
