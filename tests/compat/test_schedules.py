"""Schedules beside workers of the released version, and over a rollback."""

from contextlib import closing

from dibs import Every
from dibs.model.message import now_ms
from dibs.schedules.registrations import Registration
from tests.compat.releases import PYTHONS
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
