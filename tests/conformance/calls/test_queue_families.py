"""A family such as `export-*` declares all queues that begin with its prefix."""

import gc
from contextlib import closing

import pytest

from dibs import BadName, Dibs, Every, UnknownQueue
from dibs.brokers.contract import Queue
from dibs.operations.reports.status import gather_app_status
from dibs.testing import Sandbox
from dibs.tools.doctor import backlog
from dibs.tools.doctor.snapshot import gather
from tests.support.waiting import until


def work(value: object = None):
    if value == "fail":
        raise ValueError(value)
    return value


def exporter(app, **options):
    app.queue("export.*", **options)
    return app.task(name="work", retries=0)(work)


@pytest.fixture
def local():
    with closing(Dibs("memory://")) as app:
        yield app


def test_another_process_sees_and_steers_a_member_once_it_is_used(shared_world):
    world = shared_world
    app = Dibs(world.url, namespace=getattr(world, "namespace", ""))
    task = exporter(app)
    try:
        task.using(queue="export.7").enqueue("fail")
        assert len(app.drain()) == 1
        task.using(queue="export.8").enqueue()

        with closing(Dibs(world.url, namespace=app.namespace)) as operator:
            exporter(operator)
            expected = {"default": (0, 0), "export.7": (0, 1), "export.8": (1, 0)}
            until(lambda: {each.name: (each.ready, each.dead) for each in operator.control.queues()} == expected)
            assert [each.name for each in gather_app_status(operator).queues] == list(expected)
            scene = gather(operator.broker, operator.declared(), tasks=operator.tasks, version="", app="tasks:app")
            (finding,) = backlog.check(scene)
            assert (finding.name, finding.mend) == ("nobody-consumes", "dibs worker tasks:app -q export.8")
            assert "'export.*'" in finding.why
            assert [letter.message.queue for letter in operator.control.dead()] == ["export.7"]
            assert operator.control.purge("export.8") == 1
    finally:
        app.close()
        if world.name == "rabbitmq":  # the world deletes only the queues that it knows
            world.open().declare([Queue(name=name) for name in ("default", "export.7", "export.8")])


@pytest.mark.parametrize("name", ["*", "a**", "*a*", "a*b", "a#*", "dibs.*", "a..*", "a" * 180 + "*"])
def test_a_malformed_family_is_refused(local, name):
    with pytest.raises(BadName):
        local.queue(name)


@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("export", UnknownQueue),
        ("exports.7", UnknownQueue),
        ("export.*", BadName),
        ("export.7.dead", BadName),
        ("export." + "7" * 180, BadName),
    ],
)
def test_a_name_that_is_not_a_valid_member_is_refused(local, name, error):
    task = exporter(local)

    with pytest.raises(error):
        task.using(queue=name).enqueue()


def test_a_queue_has_its_own_type_or_that_of_the_longest_family(local):
    local.queue("a-*", type="classic")
    local.queue("a-big-*", type="plain-quorum")
    local.task(name="one", queue="a-1")(work)
    local.queue("a-big-1")
    local.queue("a-big-2", type="quorum")

    types = {queue.name: queue.type for queue in local.declared()}

    assert local.queue_names == {"a-1", "a-big-1", "a-big-2"}
    assert [types[name] for name in sorted(local.queue_names)] == ["classic", "plain-quorum", "quorum"]


def test_drain_follows_jobs_into_new_members(local):
    task = exporter(local)
    spawn = local.task(name="spawn")(lambda: task.using(queue="export.2").enqueue(2).id)
    job = spawn.using(queue="export.1").enqueue()

    assert len(local.drain()) == 2
    assert local.job(job.result(timeout=0)).result(timeout=0) == 2


def test_a_sandbox_runs_flows_delays_and_schedules_in_members(local):
    task = exporter(local)
    with Sandbox() as sandbox:
        flow = task.using(queue="export.2").enqueue(task.using(queue="export.1", delay=30).prepare(5).output)
        local.schedules.put("tick", Every(minutes=1), task.using(queue="export.3").prepare())

        sandbox.advance(60)
        sandbox.drain()

        assert flow.result(timeout=0) == 5
        assert [job.status for job in local.jobs(queue="export.3").jobs] == ["done"]


def test_a_producer_remembers_a_bounded_number_of_members(shared_world, monkeypatch):
    remembering = {"sqlite": "sqlite.group_commit", "postgres": "postgres.producer", "rabbitmq": "rabbitmq.broker"}
    for module in (remembering[shared_world.name], "rabbitmq.queues.topology"):
        monkeypatch.setattr(f"dibs.brokers.{module}.REMEMBERED_QUEUES", 1)
    names = [f"export.{number}" for number in range(5)]
    with closing(Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))) as app:
        task = exporter(app, type="classic")
        for name in [names[0], *names, names[0]]:
            task.using(queue=name).enqueue()

        holders = [each for each in gc.get_referrers(names[1]) if isinstance(each, set | dict)]
        counts = [each.ready for each in app.broker.queues(names) if each.name in names]
        shared_world.open().declare([Queue(name=name, type="classic") for name in names] + app.declared())

    assert counts == [3, 1, 1, 1, 1]
    assert holders == []
