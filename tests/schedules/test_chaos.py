"""How `dibs chaos` accounts for ticks."""

from contextlib import closing

import pytest

from dibs import BrokerBusy
from dibs.brokers.sql.consumer.consumer import SqlConsumer
from dibs.tools.chaos import ticks as chaos_ticks
from dibs.tools.chaos.plan import Plan
from dibs.tools.chaos.server import Outage
from dibs.tools.chaos.tasks import ASYNC, NAMESPACE, SYNC
from dibs.tools.chaos.ticks import TickReport, Ticks
from tests.schedules.stage import on, stage_fixture  # noqa: F401
from tests.support.waiting import until

PLAN = Plan(seed=1, jobs=10, seconds=10)


@pytest.fixture
def ticks(stage, monkeypatch):
    monkeypatch.setattr(chaos_ticks, "_SILENCE", 0)
    with closing(Ticks(stage.world.url, "run")) as ticks:
        ticks.purge()
        ticks.start(PLAN)
        yield ticks


@on("sqlite")
def test_ticks_beyond_the_catch_up_are_lost_unless_the_broker_was_down_for_as_long(stage, ticks):
    app, vanished = stage.app(stage.world.open(namespace=NAMESPACE)), "run-0@2030-01-07T00:00:32Z"
    stage.tick(app, seconds=3)
    app.broker.cancel([vanished])
    stage.advance(seconds=150)
    ticks.stop()
    stage.tick(app, seconds=20)

    until(lambda: not ticks.collect() and ticks.progress == 82)

    assert len(ticks.report().lost) == 71
    assert len(ticks.report([Outage(0, 5), Outage(20, 25)]).lost) == 61
    assert ticks.report([Outage(0, 160)]) == TickReport(due=83, lost=[vanished], beyond_catch_up=70)


@on("sqlite")
def test_a_job_that_could_not_be_acknowledged_is_not_a_duplicate(stage, ticks, monkeypatch):
    def refuse(*_):
        raise BrokerBusy("locked")

    stage.tick(stage.app(stage.world.open(namespace=NAMESPACE)), seconds=3)
    ticks.stop()
    with monkeypatch.context() as busy:
        busy.setattr(SqlConsumer, "settle", refuse)
        assert not ticks.collect()

    until(ticks.collect)

    assert ticks.report() == TickReport(due=3)


@on("rabbitmq")
@pytest.mark.parametrize(("own", "due"), [("dibs.*", 2), (r"dibs(\.(?!schedules).*)?", 0)])
def test_a_login_needs_no_permission_for_ticks(stage, rabbit_node, monkeypatch, own, due):
    namespace = stage.world.namespace
    monkeypatch.setattr(chaos_ticks, "NAMESPACE", namespace)
    allowed = rf"^{namespace}\.(({SYNC}|{ASYNC})(\.dead)?|{own})$"
    with (
        rabbit_node.user(namespace, configure=allowed, write=allowed, read=allowed) as url,
        closing(Ticks(url, "run")) as ticks,
    ):
        ticks.purge()
        assert ticks.start(PLAN) == bool(due)
        stage.tick(stage.app(), seconds=2)
        ticks.stop()

        until(ticks.collect)
        ticks.purge()

    assert ticks.report() == TickReport(due=due)
