"""Schedules beside workers of the released version, and over a rollback."""

import pickle
import subprocess
import time
from contextlib import closing

import pytest

from dibs import Cron, Every
from dibs.model.message import now_ms
from dibs.schedules.registrations import Registration
from tests.compat.releases import NEWEST, PYTHONS
from tests.schedules.fleet import Fleet, stop
from tests.schedules.stage import stored, tick_until
from tests.support.waiting import until


def test_an_old_worker_runs_ticks_ends_no_schedule_and_works_alone_after_a_rollback(shared_world, tmp_path):
    with Fleet(shared_world.url, tmp_path) as fleet:
        app = fleet.app
        old = fleet.start(python=PYTHONS["0.1.0"]).wait_ready()
        new = fleet.start("declared:1")
        until(lambda: len(fleet.runs()) >= 2)
        stop(new)

        # This process ticks for another queue, so only the old worker can run the jobs and end them.
        app.schedules.put("added", Every(seconds=1), fleet.note.prepare())
        consumer = fleet.enter_context(closing(app.broker.consume(["other"], limit=1)))
        scheduler = consumer.schedule(Registration(started=now_ms(), queues=("other",)))
        fleet.callback(scheduler.close)
        tick_until(scheduler, lambda: sum(job.startswith("added@") for job in fleet.runs()) >= 2)
        tick_until(scheduler, lambda: stored(app)["declared"].is_asleep)
        scheduler.close()
        stop(old)

        job = fleet.note.enqueue()
        assert fleet.start("", "--burst", python=PYTHONS["0.1.0"]).wait(120) == 0

        assert fleet.runs()[job.id] == 1
        assert set(fleet.runs().values()) == {1}
        until(lambda: [each.name for each in app.schedules if each.last_success_at] == ["added", "declared"])


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_an_old_worker_keeps_the_tick_of_a_rule_that_it_cannot_read_for_a_new_one(
    shared_world, tmp_path, monkeypatch
):
    with Fleet(shared_world.url, tmp_path) as fleet:
        app = fleet.app
        old = fleet.start("declared:1", python=PYTHONS["0.5.0"]).wait_ready()
        with monkeypatch.context() as past:
            past.setattr(time, "time_ns", lambda: 10**18)
            app.schedules.put("monthly", Cron("0 9 L * *"), fleet.note.prepare())

        until(lambda: stored(app)["monthly"].rule_error)
        fleet.wait_for_ticks("declared")
        stop(old)
        assert "Traceback" not in old.log
        assert all(job.startswith("declared@") for job in fleet.runs())
        fleet.start("declared:1")

        until(lambda: app.schedules.get("monthly").last_success_at, within=120)  # the rule is tried once a minute
        assert app.schedules.get("monthly").status == "active"
        assert sum(count for job, count in fleet.runs().items() if job.startswith("monthly@")) == 1


@pytest.mark.parametrize("release", ["0.5.0", NEWEST])
def test_a_pickled_rule_passes_through_an_old_program(release):
    rule = Cron("0 9 1 * mon-fri", zone="Europe/Berlin")
    program = "import pickle, sys; pickle.dump(pickle.load(sys.stdin.buffer), sys.stdout.buffer)"

    back = pickle.loads(subprocess.check_output([PYTHONS[release], "-c", program], input=pickle.dumps(rule)))

    assert back == rule
