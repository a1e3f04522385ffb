"""A pass over the waiting jobs, in a worker that drains a backlog of short ones."""

from contextlib import closing

import pytest

from dibs import Dibs, Limit
from dibs.brokers.reconciling import BATCH_JOBS
from dibs.brokers.sql.reconciling import reconciler
from tests.conformance.deploying import HOUR, Deployments


@pytest.mark.parametrize(
    ("claimed", "changes", "gives_way"),
    [(100, {}, True), (1, {}, False), (100, {"limit": Limit("wide", running=500)}, False)],
)
def test_only_a_pass_that_changes_nothing_gives_way(tmp_path, monkeypatch, claimed, changes, gives_way):
    monkeypatch.setattr(reconciler, "_YIELD", HOUR)
    with closing(Dibs(f"sqlite:///{tmp_path}/jobs.db")) as app, closing(Deployments(app)) as shop:
        task = shop.produce(tags="key")
        app.enqueue_many(task.prepare(number) for number in range(3 * BATCH_JOBS))
        worker = shop.deploy(tags="key", **changes)
        assert len(worker.consumer.receive(claimed)) == claimed

        worker.store(worker.take())

        assert bool(worker.reconciler.take()) != gives_way
