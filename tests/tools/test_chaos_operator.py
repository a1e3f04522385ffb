"""The operator of `dibs chaos --flows`."""

from contextlib import closing

from dibs import Dibs
from dibs.tools.chaos import flow_operator
from dibs.tools.chaos.tasks import SYNC
from dibs.tools.harness.event_log import Evidence


def test_a_dead_letter_from_after_the_last_round_is_recorded(tmp_path, monkeypatch):
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app:
        monkeypatch.setattr(flow_operator, "app", app)
        monkeypatch.setattr(flow_operator, "_PAUSE", 3600)
        (evidence := tmp_path / "evidence").mkdir()
        operator = flow_operator.Operator(evidence)
        job = app.task(name="fail", queue=SYNC, retries=0)(lambda: 1 / 0).enqueue()
        app.drain()

        operator.start()
        operator.stop()

    assert [(event.kind, event.job) for event in Evidence(evidence).news()] == [("letter", job.id)]
