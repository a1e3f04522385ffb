"""`dibs stack` tells a worker that cannot answer by its version."""

from contextlib import closing

import msgspec
import pytest

from dibs import Dibs, WorkerInfo
from dibs.model.message import now_ms
from dibs.operations.reports import stack
from dibs.version import VERSION
from tests.support.waiting import receive, until


@pytest.mark.parametrize(("version", "is_too_old"), [("0.1.0", True), ("0.2.0", True), (VERSION, False)])
def test_only_a_worker_of_an_earlier_version_is_too_old_for_stacks(version, is_too_old, tmp_path, monkeypatch):
    monkeypatch.setattr(stack, "_TIMEOUT", 0.0)
    with closing(Dibs(f"sqlite:///{tmp_path / 'dibs.db'}")) as app:
        app.queue("default")
        sent = app.send("default", "work")
        with closing(app.broker.consume(["default"], limit=1)) as consumer:
            receive(consumer, 1)
            job = msgspec.structs.replace(app.broker.ledger.find([sent])[sent], worker="web:1")
            place = {"worker": "web:1", "host": "web", "pid": 1, "queues": ["default"], "slots": 1}
            consumer.show(WorkerInfo(**place, version=version, app="shop:app", started=now_ms(), at=now_ms()))
            until(app.broker.ledger.workers)

            note = stack.read_stack(app.broker, job).note

    assert job.status == "running"
    assert (f"runs dibs {version}, which cannot report stacks" in note) is is_too_old
