"""A cancel treats a declared tag as a tag, although no stored job has it."""

from contextlib import closing

import pytest

from dibs import Header
from dibs.ledger.job_info import UNFINISHED
from dibs.model.headers import TAGS
from dibs.operations.arguments import ArgumentNames
from dibs.operations.finding import JobSearch
from dibs.schedules.registrations import Registration
from tests.schedules.stage import on, snapshot, stage_fixture  # noqa: F401
from tests.support.waiting import job


def start_worker(app, started=1):
    consumer = app.broker.consume(["default"], limit=1)
    consumer.reconcile(
        Registration(started=started, queues=("default",), catalog=app.schedules._pack_catalog())
    ).take()
    consumer.show(snapshot(["default"]))
    return closing(consumer)


def assert_spares_other_tasks(broker, tasks):
    broker.send([job("other", task="ship", body=body) for body in (b'{"kwargs":{"text":7}}', b'{"args":[7]}')])
    search = JobSearch(broker, ArgumentNames(tasks), {"tags": {"text": "7"}})

    assert search.read_all(UNFINISHED, prefers_tags=True) == ([], "")
    assert "Jobs of ship have such an argument, but not the tag" in search.note


def test_a_running_worker_declares_a_tag(stage):
    app = stage.app(tags="text")
    with start_worker(app):
        assert_spares_other_tasks(stage.world.open(), {})
        assert not app.control.workers()[0]._tags


@on("sqlite")
@pytest.mark.parametrize("tag", ["text", Header("text")], ids=str)
def test_the_app_declares_a_tag(stage, tag):
    assert_spares_other_tasks(stage.world.open(), stage.app(tags=tag).tasks)


def test_a_job_that_lacks_its_tasks_tag_matches_by_its_argument(stage):
    app = stage.app(tags="text")
    (task,) = ArgumentNames(app.tasks).tasks_with_tag({"text"})
    broker, untagged = stage.world.open(), job("other", task=task, body=b'{"kwargs":{"text":7}}')
    broker.send([untagged])

    with start_worker(app):
        found = JobSearch(broker, ArgumentNames({}), {"tags": {"text": "7"}}).read_all(UNFINISHED, prefers_tags=True)

    assert [each.id for each in found.jobs] == [untagged.id]


@on("postgres")
def test_postgres_forgets_the_tags_of_a_removed_task(stage):
    before = stage.app()
    before.task(name="removed", tags="text")(lambda text: None)
    with start_worker(before):
        pass

    with start_worker(stage.app(), started=3_600_000):
        assert stage.world.open().ledger.declared_tags() == set()


@on("postgres")
def test_postgres_remembers_the_tags_of_a_stopped_worker(stage):
    with start_worker(stage.app(tags="text")):
        pass
    stage.world.sql("DELETE FROM dibs.dibs_catalogs")

    assert_spares_other_tasks(stage.world.open(), {})


@on("sqlite")
@pytest.mark.parametrize("tag", ["text", Header("text")], ids=str)
def test_a_command_without_an_app_knows_the_tags_of_every_namespace(stage, shell, tag):
    app = stage.app(stage.world.open(namespace="shop"), tags=tag)
    app.broker.send([job("other", task="ship", body=b'{"kwargs":{"text":7}}')])

    with start_worker(app):
        ran = shell.ok("cancel", "text=7", "--yes", DIBS_URL=stage.world.url)

    assert ran.out.startswith("No unfinished job matches.")
    assert "as a tag or an argument" not in ran.err


def test_the_question_and_the_answer_name_the_tasks(shell):
    with closing(shell.open()) as app:
        app.broker.send([job("a", task=task, headers={TAGS: {"order": "7"}}) for task in ("ship", "mail", "mail")])

    asked, done = shell.dibs("cancel", "order=7"), shell.ok("cancel", "order=7", "--yes")

    assert asked.err.startswith("dibs: Jobs by task: mail (2), ship (1).\ndibs: Cancel 3 jobs (3 ready) at")
    assert (done.out, done.err) == ("cancelled 3\n", "dibs: Jobs by task: mail (2), ship (1).\n")
