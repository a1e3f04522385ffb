"""Counts over a range of time say so if the ledger's beginning is gone."""

from contextlib import closing

import httpx

from dibs import Dibs
from dibs.brokers.rabbitmq.ledger.index import index
from dibs.cli.output.catching_up import warn_if_incomplete
from dibs.model.message import now_ms
from tests.dashboard.serving import served
from tests.support.waiting import job, until
from tests.support.worlds_rabbitmq import RabbitWorld


def test_a_range_before_the_first_entry_is_called_incomplete(rabbit_node, monkeypatch, capsys):
    with closing(RabbitWorld(rabbit_node)) as world, closing(Dibs(world.url, namespace=world.namespace)) as app:
        app.broker.send([job("a")])
        until(lambda: app.broker.ledger.queues() == {"a"})
        assert app.broker.ledger.counted_since() == 0

        monkeypatch.setattr(index, "_ADVANCE", "UPDATE dibs_index SET next = ?, digest = ?, first = 1 + ?")
        app.broker.send([job("b")])
        until(app.broker.ledger.counted_since)

        for start in (0, now_ms() + 3_600_000):
            warn_if_incomplete(app, start)
        assert capsys.readouterr().err.count("are incomplete") == 1
        with served(app) as dashboard:
            for path in ("/", "/tasks", "/errors"):
                assert "are incomplete" in httpx.get(dashboard.url + path).text
