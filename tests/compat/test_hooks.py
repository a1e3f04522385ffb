"""Headers, tags and per-call options pass through the released version, which records deaths without `on_dead`."""

from contextlib import closing

from dibs import Dibs, current_job
from dibs.model.message import new_id
from tests.compat.versions import APP, Version
from tests.support.waiting import until


def test_the_released_version_keeps_headers_over_a_retry_a_death_and_a_replay(shared_world, tmp_path):
    namespace = f"t{new_id()[-12:]}"
    old = Version("old", tmp_path, {"DIBS_URL": shared_world.url, "DIBS_APP": APP, "DIBS_TEST_NAMESPACE": namespace})
    (tmp_path / "failing.py").write_text(
        f"import dibs\napp = dibs.Dibs(namespace={namespace!r})\n"
        "app.task(name='work', retries=1, backoff=dibs.Backoff(first=0))(lambda order: 1 / 0)"
    )
    runs, deaths = [], []
    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        app.on_dead(name="alert")(lambda dead: deaths.append((dead.id, dead.attempts, dead.tags, dead.headers)))
        work = app.task(name="work", tags="order")(lambda order: runs.append(current_job().id) or 1 / 0)
        job = work.using(headers={"tenant": [1]}, retries=0, timeout=600).enqueue(7)

        def is_dead():
            old.dibs("worker", str(tmp_path / "failing.py"), "-p", "1", "--burst")
            return any(queue.dead for queue in app.broker.queues())

        until(is_dead)
        until(lambda: (job.status(), job.info().attempt) == ("dead", 2))
        old.dibs("dead", "replay", job.id, "--yes")
        until(lambda: app.drain() and deaths)

    assert (runs, deaths) == ([job.id], [(job.id, 1, {"order": "7"}, {"tenant": [1]})])
