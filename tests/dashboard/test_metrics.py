"""`/metrics` of the dashboard, as Prometheus reads it."""

import re
from contextlib import closing

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from dibs import Dibs
from dibs.model.message import now_ms
from tests.dashboard.scenes import Scene, busy
from tests.dashboard.serving import served
from tests.support.waiting import job, until

TOKEN = "a token that is long enough"


def test_queues_and_workers_are_told(scene: Scene) -> None:
    busy(scene)
    ready = {info.name: info.ready for info in scene.broker.queues()}

    with served(scene.app) as dashboard:
        answer = httpx.get(f"{dashboard.url}/metrics", trust_env=False, timeout=60)

    families = {family.name: family for family in text_string_to_metric_families(answer.text)}
    assert answer.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert {sample.labels["queue"]: sample.value for sample in families["dibs_queue_ready"].samples} == ready
    assert all(sample.labels["worker"] for sample in families["dibs_slots"].samples)


@pytest.mark.parametrize(("token", "status"), [(TOKEN, 200), ("wrong", 401)])
def test_a_token_is_asked_for_as_everywhere(scene: Scene, token: str, status: int) -> None:
    busy(scene)

    with served(scene.app, token=TOKEN) as dashboard:
        answer = httpx.get(
            f"{dashboard.url}/metrics", headers={"authorization": f"Bearer {token}"}, trust_env=False, timeout=60
        )

    assert answer.status_code == status
    assert ("dibs_queue" in answer.text) == (status == 200)


def test_the_oldest_waiting_job_is_reported_without_any_worker(world):
    def age():
        text = httpx.get(f"{dashboard.url}/metrics", trust_env=False, timeout=60).text
        found = re.search(r'dibs_queue_oldest_waiting_seconds\{queue="mail"\} (.*)', text)
        return float(found[1]) if found else -1

    with closing(Dibs(world.url, namespace=getattr(world, "namespace", ""))) as app, served(app) as dashboard:
        app.broker.send([job("mail", enqueued=now_ms() - 3_600_000)])
        until(lambda: 3590 < age() < 7200)

        app.control.purge("mail")
        until(lambda: age() == 0)
