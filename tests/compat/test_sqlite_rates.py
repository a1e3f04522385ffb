"""Rates, turns and order on a file that version 0.2.0 uses too."""

import sqlite3
from contextlib import closing

import pytest

from dibs import Dibs, Limit
from tests.compat.versions import Version
from tests.conformance.gated import Shop
from tests.support.waiting import until

OLD_APP = """
import dibs
app = dibs.Dibs()
for name in ("paced", "ordered"):
    app.task(name=name, limit=dibs.Limit(name, running=1))(lambda key, note=None: "old")
app.task(name="fair")(lambda key, note=None: "old")
"""


@pytest.fixture
def shop(tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app, closing(Shop(app)) as made:
        made.ordered = made.task("ordered", limit=Limit("ordered", ordered=True))
        yield made


@pytest.fixture
def old(shop, tmp_path):
    (tmp_path / "released.py").write_text(OLD_APP)
    variables = {"DIBS_URL": shop.app.url, "DIBS_APP": "released:app", "PYTHONPATH": str(tmp_path)}
    return Version("old", tmp_path, variables, "0.2.0")


def listed(shop):
    with closing(sqlite3.connect(shop.app.broker.location)) as connection:
        return [job_id for (job_id,) in connection.execute("SELECT job FROM dibs_order")]


def test_after_a_rollback_the_jobs_of_every_line_run(shop, old):
    paced, fair = shop.task("paced", limit=Limit("paced", rate=1, per=3600)), shop.task("fair", fair="key")
    shop.ordered.using(delay=3600).enqueue(0)
    started, *jobs = paced.enqueue(1), paced.enqueue(2), shop.ordered.enqueue(3)
    shop.start(started)
    assert shop.starts_nothing()
    shop.app.broker.gate.override_rate("paced", 2)
    shop.close()
    jobs += [started, fair.enqueue(4)]

    old.dibs("worker", "released:app", "-p", "1", "--burst")

    assert [job.result(0) for job in jobs] == ["old"] * 4
    assert shop.app.broker.gate.rate_overrides() == {"paced": 2}


def test_an_order_continues_after_the_released_version_has_ended_its_first_job(shop, old):
    first, second = shop.ordered.using(delay=3600).enqueue(1), shop.ordered.enqueue(2)
    assert shop.starts_nothing()

    old.dibs("cancel", first.id)

    shop.start(second)
    shop.consume().receive(0)
    until(lambda: listed(shop) == [second.id])
