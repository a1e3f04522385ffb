"""Stored schedules pass from dibs 0.2.0 to this version, follow their task here, and survive a rollback."""

import subprocess
from contextlib import closing

from dibs.model.message import now_ms
from dibs.schedules.registrations import Registration
from tests.compat.releases import PYTHONS
from tests.schedules.fleet import Fleet
from tests.schedules.stage import stored, tick_until
from tests.support.waiting import until

OLD = PYTHONS["0.2.0"]
TASK = "tests.schedules.program.note"
PUT = f"""
import sys
from dibs import Dibs, Every
app = Dibs(sys.argv[1], namespace=sys.argv[2])
note = app.task(name={TASK!r}, queue="former")(lambda: None)
app.schedules.put("added", Every(seconds=1), note.using(priority=7).prepare())
"""


def test_a_schedule_of_0_2_follows_its_task_and_ticks_there_after_a_rollback(shared_world, tmp_path, monkeypatch):
    # On RabbitMQ, the old worker must start from a checkpoint of this version, in many parts.
    monkeypatch.setattr("dibs.brokers.rabbitmq.schedules.log._CHECKPOINT_EVERY", 0)
    monkeypatch.setattr("dibs.brokers.rabbitmq.schedules.log._PART_BYTES", 100)
    with Fleet(shared_world.url, tmp_path) as fleet:
        app = fleet.app
        subprocess.run([OLD, "-c", PUT, app.url, app.namespace], check=True, cwd=tmp_path, timeout=120)

        member = Registration(started=now_ms(), queues=("default",), catalog=app.schedules._pack_catalog())
        with closing(app.broker.consume(["default"], limit=1)) as consumer, closing(consumer.schedule(member)) as new:
            for _ in range(3):  # a checkpoint must follow the first decision, which may cover several late ticks
                now = now_ms()
                tick_until(new, lambda now=now: any(tick.time > now for tick in stored(app)["added"].ticks))
        fleet.start(python=OLD)

        until(lambda: len(fleet.runs()) >= 2)
        template = stored(app)["added"].definition.template
        assert (template.queue, template.priority) == ("default", 7)
