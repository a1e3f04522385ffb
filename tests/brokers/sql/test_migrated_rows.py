"""The migration gives rows their new states and tables, on both engines."""

from contextlib import closing

import pytest

from dibs import Dibs, Limit
from dibs.brokers.tables import states
from dibs.cli.main import main
from tests.compat.tables import read_all, sql
from tests.conformance.flowing import Mill
from tests.conformance.gated import Shop
from tests.support.older_schemas import make_older

pytestmark = pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)


@pytest.fixture
def app(world):
    with closing(Dibs(world.url)) as made:
        yield made


def upgrade(world, app, *changes):
    """Let an older release make these changes, and migrate."""
    app.close()
    make_older(world)
    for change in changes:
        sql(world, change)
    assert main(["migrate", "--url", world.url]) == 0


def test_every_row_comes_back_as_it_was(world, app):
    mill, fair = Mill(app), app.task(name="fair", fair="tenant", limit=Limit("api", rate=5))(lambda tenant: tenant)
    mill.broken.add(1)
    mill.total.enqueue([mill.number.prepare(1).output])
    app.enqueue_many(fair.prepare(tenant) for tenant in "ab")
    app.drain()
    for is_cancelled in (True, False):
        jobs = [fair.enqueue("a"), fair.using(delay=60).enqueue("b"), mill.number.using(delay=60).enqueue(2)]
        jobs.append(mill.total.enqueue([mill.number.prepare(3).output]))
        assert not is_cancelled or all(job.cancel() for job in jobs)
    app.close()
    before = read_all(world)
    assert {state for (state,) in sql(world, "SELECT state FROM dibs_jobs")} == set(range(-3, 6)) - {states.RUNNING}
    assert all(before[table] for table in ("dibs_turns", "dibs_members", "dibs_flows", "dibs_limits"))

    upgrade(world, app)

    after = read_all(world)
    rewritten = {"dibs_catalogs", "dibs_tasks", "dibs_profile_tasks", "dibs_profile_queues"}
    assert {name: after[name] for name in after.keys() - rewritten} == {
        name: before[name] for name in before.keys() - rewritten
    }


def test_a_cancelled_job_loses_the_mark_of_its_earlier_state(world, app):
    with closing(Shop(app)) as shop:
        jobs = app.enqueue_many(shop.plain.using(id=name).prepare(1) for name in "abc")
    assert all(job.cancel() for job in jobs)
    table = "dibs_finished" if world.name == "postgres" else "dibs_jobs"
    marks = "CASE seq WHEN 1 THEN 32503680000007 WHEN 2 THEN 65007359999999 ELSE 65007359999998 END"

    upgrade(world, app, f"UPDATE {table} SET due = {marks}")

    assert sql(world, "SELECT state, due FROM dibs_jobs ORDER BY seq") == [(5, 7), (5, None), (5, None)]


def test_numbers_and_rates_that_were_set_by_hand_stay(world, app):
    for name in ("number", "both"):
        app.broker.gate.override(name, 0)
    rates = {"both": "0.100000000000000005551115123126_60000", "rate": "1e-05"}
    values = ", ".join(f"('', {2**63 - 1}, '{name}', '{text}')" for name, text in rates.items())

    upgrade(world, app, f"INSERT INTO dibs_terms VALUES {values}")

    gate = app.broker.gate
    assert gate.overrides() == {"number": 0, "both": 0}
    assert (gate.rate_overrides(), gate.rate_periods()) == ({"both": 0.1, "rate": 1e-05}, {"both": 60000})


def test_the_pass_of_a_queue_gets_its_column_and_begins_again(world, app):
    app.task(name="work")(lambda: None).enqueue()
    values = ", ".join(f"('{place}', 'work', 'new', '', 7)" for place in ("shop.", "shop.#mail", "shop.##", "#mail"))

    upgrade(world, app, f"INSERT INTO dibs_passes (namespace, task, declaration, ordering, position) VALUES {values}")

    assert sql(world, "SELECT namespace, queue, declaration, position FROM dibs_passes ORDER BY 1, 2") == [
        ("", "mail", "?", 0),
        ("shop.", "", "new", 7),
        ("shop.", "mail", "?", 0),
    ]


def test_the_journal_of_a_deleted_job_does_not_pass_to_one_with_its_id(world, app):
    app.task(name="work")(lambda: None).using(id="reused").enqueue()
    entry = "x'00'" if world.name == "sqlite" else "'0'"

    upgrade(world, app, f"INSERT INTO dibs_journal (job, start, data) VALUES ('reused', 0, {entry})")

    assert sql(world, "SELECT job FROM dibs_journal") == []


def test_no_worker_gets_the_id_of_an_earlier_one(world, app):
    app.queue("a")
    app.broker.consume(["a"], limit=1).close()

    upgrade(world, app)

    with closing(app.broker.consume(["a"], limit=1)):
        assert sql(world, "SELECT id FROM dibs_workers") == [(2,)]
