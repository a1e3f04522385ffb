"""Unique and limited jobs beside the released version, and after a rollback to it."""

from contextlib import closing

import pytest

from dibs import Dead, Dibs
from dibs.app import make_runner
from dibs.model.message import new_id
from tests.compat.versions import Version
from tests.conformance.asking import drain_until, status
from tests.conformance.gated import Shop
from tests.support.waiting import receive, until

OLD_APP = """
import dibs
app = dibs.Dibs(namespace={!r})
for name in ("plain", "unique", "limited"):
    app.task(name=name)(lambda key, note=None: "old")
"""


@pytest.fixture
def shop(shared_world):
    with closing(Dibs(shared_world.url, namespace=f"t{new_id()[-12:]}")) as app, closing(Shop(app)) as made:
        yield made


@pytest.fixture
def old(shop, tmp_path):
    (tmp_path / "released.py").write_text(OLD_APP.format(shop.app.namespace))
    variables = {"DIBS_URL": shop.app.url, "DIBS_APP": "released:app", "PYTHONPATH": str(tmp_path)}
    return Version("old", tmp_path, variables)


def test_after_a_rollback_plain_jobs_run_and_gated_jobs_wait_for_the_next_upgrade(shop, old):
    jobs = [shop.limited.enqueue(7, "new"), shop.unique.enqueue(7, "new")]
    shop.start(*jobs)
    jobs += [shop.limited.enqueue(7, "new")]
    shop.app.broker.gate.override("api", 2)
    shop.close()
    cancelled, plain = shop.unique.enqueue(8), shop.plain.enqueue(7)
    until(lambda: all(status(shop.app.broker, job.id) for job in (*jobs, cancelled, plain)))

    old.dibs("cancel", cancelled.id)
    until(lambda: old.dibs("worker", "released:app", "-p", "1", "--burst") is not None and plain.status() == "done")

    assert jobs[0].id in old.dibs("jobs", "--json")
    drain_until(shop.app, "cancelled", cancelled)
    jobs += [shop.unique.enqueue(8, "new")]
    drain_until(shop.app, "done", *jobs)
    assert [job.result(60) for job in (plain, *jobs)] == ["old", "new", "new", "new", "new"]
    assert shop.app.broker.gate.overrides() == {"api": 2}


def test_jobs_that_the_released_version_enqueues_or_replays_wait_for_their_key(shop, old):
    dead = shop.unique.enqueue(7)
    shop.start(dead)
    shop.end(dead, Dead("failed", ""))
    running = shop.unique.enqueue(7)
    shop.start(running)
    until(lambda: shop.app.broker.queues(["default"])[0].dead == 1)

    old.dibs("dead", "replay", dead.id, "--yes")
    keyless = shop.app.job(old.dibs("enqueue", "released:app.unique", "7").strip())

    (delivery,) = receive(shop.consumer, 1)
    assert delivery.message.id == keyless.id
    shop.consumer.settle([(delivery, make_runner(shop.app).begin(delivery.message))])
    until(lambda: not shop.consumer.receive(1) and shop.counts("unique") == (1, 2, 0))
    shop.end(running)
    shop.close()
    drain_until(shop.app, "done", dead, keyless)
    assert keyless.info().attempt == 1
