"""Workers store their tasks' options for `dibs_enqueue`."""

from contextlib import closing

from dibs.brokers.reconciling import with_tasks
from dibs.model.message import now_ms
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import Catalog, TaskEntry, pack_catalog
from tests.support.waiting import job, receive, until


def registration(started, **queues):
    tasks = {name: TaskEntry(queue=queue, declaration="") for name, queue in queues.items()}
    catalog = pack_catalog(Catalog(tasks=tasks, queues=frozenset(), is_complete=True))
    return Registration(started=now_ms() + started, queues=("default",), catalog=catalog)


def rows(world):
    return dict(world.sql("SELECT namespace || name, entry->>'queue' FROM dibs.dibs_tasks"))


def consume(world, **options):
    return closing(world.open(**options).consume(["default"], limit=1))


def test_the_worker_that_started_last_wins_and_its_rows_outlive_it(postgres_world):
    world, older = postgres_world, registration(-60_000, moved="old", removed="old")
    with consume(world) as first, consume(world) as second, consume(world, namespace="shop") as other:
        reconciler = first.reconcile(older)
        second.reconcile(registration(0, moved="new", added="new"))
        other.reconcile(registration(0, moved="shop's"))

        reconciler.update(with_tasks(older, {"late": TaskEntry(queue="old", declaration="")}))

    assert rows(world) == {"moved": "new", "removed": "old", "added": "new", "late": "old", "shop.moved": "shop's"}


def test_a_worker_stores_its_tasks_again_on_a_new_connection(postgres_world):
    with consume(postgres_world) as consumer:
        consumer.reconcile(registration(0, work="mail"))
        consumer.run_in_background()

        postgres_world.sql("DELETE FROM dibs.dibs_tasks")  # as after a failover to a standby that was behind
        postgres_world.sql("SELECT pg_terminate_backend(pid) FROM unnest(%s) AS pid", [postgres_world.backends()])

        until(lambda: rows(postgres_world) == {"work": "mail"})


def test_a_worker_that_may_not_store_its_tasks_warns_and_runs_jobs(postgres_world, caplog):
    postgres_world.open().send([job("default")])
    postgres_world.sql("REVOKE INSERT ON dibs.dibs_tasks FROM app")

    with consume(postgres_world) as consumer:
        consumer.reconcile(registration(0, work="default"))

        assert len(receive(consumer, 1)) == 1
    assert caplog.text.count("The options of the tasks were not stored") == 1
