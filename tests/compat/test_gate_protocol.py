"""A release and this version meet at RabbitMQ's gate, and at one index of the ledger."""

import signal
from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import BrokerError, Dibs, Limit
from dibs.brokers.rabbitmq.gate.protocol import PROTOCOL
from tests.compat.releases import NEWEST, releases_from
from tests.compat.versions import Version
from tests.support.waiting import until
from tests.tools.doctor.looking import found, look

APP = """
import os, pathlib, time
import dibs
app = dibs.Dibs(namespace={namespace!r})
app.queue("other")

@app.task(name="work", limit=dibs.Limit("api", running=1), retries=0)
def work(name: str) -> None:
    folder = pathlib.Path({folder!r})
    def note(event):
        with (folder / "runs").open("a") as runs:
            print(os.environ["SIDE"], event, name, file=runs)
    note("starts")
    while (folder / f"hold-{{name}}").exists():
        time.sleep(0.01)
    note("ends")
"""
ELECTED = "now coordinates"
ADVICE = "Stop the workers"
CAUSE = f"it has protocol 0, and this process has {PROTOCOL}. {ADVICE} of the other version"

pytestmark = pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
with_gate = pytest.mark.parametrize("release", releases_from("0.2.0"))


class Stage:
    """Both versions with one app. This process is a program of this version."""

    def __init__(self, release, world, folder):
        self.folder = folder
        (folder / "gated.py").write_text(APP.format(namespace=world.namespace, folder=str(folder)))
        (folder / "runs").touch()
        variables = {"DIBS_URL": world.url, "PYTHONPATH": str(folder)}
        self.old = Version(release, folder, variables | {"SIDE": "old"})
        self.new = Version(None, folder, variables | {"SIDE": "new"})
        self.app = Dibs(world.url, namespace=world.namespace)
        self._work = self.app.task(name="work", limit=Limit("api", running=1), retries=0)(lambda name: None)

    @property
    def runs(self):
        return (self.folder / "runs").read_text().splitlines()

    def enqueue(self, name, **options):
        """Enqueue a job whose body every release can read."""
        call = self._work.using(id=name, **options).prepare(name)
        message = replace(call.message, body=b'{"args":["%b"]}' % name.encode())
        return self.app.enqueue_many([replace(call, message=message)])[0]

    def close(self):
        self.app.close()


@pytest.fixture
def stage(release, shared_world, tmp_path):
    with closing(Stage(release, shared_world, tmp_path)) as made:
        yield made


def ran(side, *names):
    return [f"{side} {event} {name}" for name in names for event in ("starts", "ends")]


@with_gate
def test_a_leader_gives_no_job_to_a_worker_of_a_release(stage):
    with stage.new.worker("gated:app", "-q", "other") as leader:
        until(lambda: ELECTED in leader.log)
        job = stage.enqueue("a")
        with stage.old.worker("gated:app", "-q", "default"):
            until(lambda: ADVICE in leader.log)
            assert stage.app.broker.gate.count().counts == {"default": 1}  # it answers after it has assigned jobs
            with stage.new.worker("gated:app"):
                job.result(60)

    assert stage.runs == ran("new", "a")
    assert (job.info().attempt, leader.log.count("queues=default peer_protocol=0")) == (1, 1)


@with_gate
def test_a_worker_and_a_program_take_nothing_from_the_leader_of_a_release(stage, shared_world):
    broker, hold = stage.app.broker, stage.folder / "hold-a"
    hold.touch()
    with stage.old.start("gated:app", "-c", "1") as old:
        stage.enqueue("a")
        until(lambda: stage.runs)
        waiting, delayed = stage.enqueue("b"), stage.enqueue("c", delay=3600)
        with stage.new.worker("gated:app") as new:
            until(lambda: CAUSE in new.log)
            for call in (broker.gate.report, lambda: broker.retry(["c"]), lambda: broker.gate.purge("default")):
                with pytest.raises(BrokerError, match=CAUSE):
                    call()
            findings = found(look(shared_world.url, namespace=shared_world.namespace))
            assert CAUSE in findings["worker-incomplete"].why

            old.signal(signal.SIGTERM)
            until(lambda: "stopping" in old.log)
            hold.unlink()
            assert old.wait() == 0
            waiting.result(60)
            assert [worker.errors for worker in stage.app.control.workers()] == [{}]

    assert stage.runs == ran("old", "a") + ran("new", "b")
    assert (waiting.info().attempt, delayed.status(), new.log.count(CAUSE)) == (1, "delayed", 1)


@pytest.mark.parametrize("release", [NEWEST])
@pytest.mark.parametrize("is_shared", [False, True])
def test_the_index_of_a_release_is_left_alone_or_replaced_with_a_warning(
    release, shared_world, tmp_path, monkeypatch, caplog, is_shared
):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    url = shared_world.url.partition("?")[0] + f"?index={tmp_path}/dibs/index.db" * is_shared
    with_app = f"import dibs\napp = dibs.Dibs({url!r}, namespace={shared_world.namespace!r})\n"
    enqueue = "print(app.task(name='work')(lambda: None).using(id='a').enqueue().status())"
    assert Version(release, tmp_path, {}).python("-c", with_app + enqueue) == "ready\n"

    with closing(Dibs(url, namespace=shared_world.namespace)) as app:
        assert app.job("a").status() == "ready"

    assert len(list(tmp_path.glob("dibs/*.db"))) == 2 - is_shared
    assert [record.levelname for record in caplog.records if "own index=" in record.message] == [
        "WARNING"
    ] * is_shared
