"""Findings about schedules, unique jobs and limits."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import Dibs
from dibs.brokers.gate import GatedGroup, GateReport, make_report
from dibs.model.diagnostics import Unreconciled
from dibs.model.keys import Keys, Terms
from dibs.tools.doctor.limits import check_gate
from tests.conformance.gated import Shop
from tests.dashboard.scenes import snapshot
from tests.support.limited_jobs import block
from tests.support.stored_schedules import FUTURE, PAST, record, store, store_each_status
from tests.support.waiting import until
from tests.support.worlds import open_app
from tests.tools.doctor.looking import found, look

NEW = replace(snapshot("new:1"), queues=["default"])


def test_overdue_and_failing_schedules_are_named_in_one_finding_each(shared_world):
    with open_app(shared_world) as app:
        store_each_status(app)
        store(app, record("delayed", due=PAST, delay=FUTURE), *(record(f"user-{n}", due=PAST) for n in range(30)))

        seen = look(app.url, namespace=app.namespace)

    overdue, beside_workers = found(seen)["schedule-overdue"], found(replace(seen, workers=[NEW]))
    assert overdue.what.startswith("31 schedules of queue 'mail' overdue since Wed 2020-01-01 03:00:00 CET: 'late', ")
    assert overdue.what.endswith(" and 21 more.")
    assert (overdue.severity, overdue.mend) == ("problem", "dibs worker module:app -q mail")
    assert found(seen)["schedule-failing"].mend == "dibs schedules show broken"
    assert found(seen)["schedule-asleep"].what == "1 schedule will not tick: 'shop.digest'."
    assert "logs" in beside_workers["schedule-overdue"].mend


def test_a_job_that_waits_for_its_limit_beside_an_idle_worker_is_not_stuck(shared_world, monkeypatch):
    def is_seen():
        shop.consumer.show(replace(snapshot(NEW.worker), queues=NEW.queues))
        snapshots.append(seen := look(app.url, app.declared(), namespace=app.namespace))
        return seen.workers and seen.gate.blocked and waiter.id in {job.id for job in seen.waiting}

    snapshots = []
    monkeypatch.setattr("dibs.tools.doctor.snapshot._STUCK_AFTER", -1000)
    with open_app(shared_world) as app, closing(Shop(app)) as shop:
        app.broker.gate.override("api", 1)
        _, waiter = block(shop, shop.limited, 7)

        until(is_seen)

    assert snapshots[-1].stuck == []
    assert found(snapshots[-1])["limit-set-by-hand"].mend == "dibs limits reset api"


@pytest.mark.parametrize(
    ("report", "workers", "expected"),
    [
        (GateReport(limits=[]), [], {}),
        (GateReport(limits=[], unread=5), [NEW], {}),
        (GateReport(limits=[], unread=5), None, {}),
        (GateReport(limits=[], unread=5), [], {"limits-unread": "warning"}),
        (GateReport(limits=[], unread=5, is_full=True), [NEW], {"limits-full": "problem"}),
        (
            make_report([GatedGroup(Keys(limit="api", is_late=True), "sync", "default", "ready", "1")], {}, {}),
            [NEW],
            {"producers-too-old": "warning"},
        ),
    ],
)
def test_capacity_and_missing_keys_are_reported_only_where_they_matter(report, workers, expected):
    assert {each.name: each.severity for each in check_gate(report, workers)} == expected


def test_a_job_that_waits_for_its_turn_is_not_stuck_and_a_rate_by_hand_is_noted(tmp_path, monkeypatch):
    monkeypatch.setattr("dibs.tools.doctor.snapshot._STUCK_AFTER", -1000)
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app, closing(Shop(app)) as shop:
        shop.consume(api=Terms(rate=5, per=60_000))
        app.broker.gate.override_rate("api", 2)
        job = shop.task("fair", fair="key").enqueue(7)
        shop.consumer.show(replace(snapshot(NEW.worker), queues=NEW.queues))

        seen = look(app.url, app.declared())

    assert ([each.id for each in seen.waiting], len(seen.workers), seen.stuck) == ([job.id], 1, [])
    assert found(seen)["limit-set-by-hand"].what == "Limit 'api' is set to a rate of 2 per minute by hand."


def test_a_limit_that_no_worker_has_and_jobs_with_old_keys_are_named(tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app, closing(Shop(app)) as shop:
        shop.limited.enqueue(7)
        seen = replace(look(app.url), workers=[NEW])
        shop.consume(api=1)
        declared = replace(look(app.url), workers=[NEW])
    tasks = [Unreconciled(task="book", held_limit="books"), Unreconciled(task="mail", is_unreachable=True)]

    findings = found(replace(seen, diagnostics=replace(seen.diagnostics, unreconciled=tasks)))

    assert findings["limit-undeclared"].mend.endswith("dibs cancel --task limited")
    assert "limit 'books' starts no job" in findings["jobs-outdated"].why
    assert "'mail'" in findings["jobs-unreachable"].what
    assert "limit-undeclared" not in found(declared) | found(replace(seen, workers=[]))
