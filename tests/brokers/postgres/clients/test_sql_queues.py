"""A call from SQL gets the limits of the workers of its own queue."""

from contextlib import ExitStack, closing

import psycopg
import pytest

from dibs import Dibs, Done, Limit
from dibs.cli.main import main
from dibs.model.message import now_ms
from dibs.schedules.registrations import Registration
from tests.support.older_schemas import make_older
from tests.support.sql_calls import enqueue, warnings_of

SHARED = Limit("printers", ordered=True)


def label(text: str) -> str:
    return text


class Fleet:
    def __init__(self, world, stack):
        self._world, self._stack, self._started = world, stack, now_ms() - 60_000
        self.connection = stack.enter_context(psycopg.connect(world.url, autocommit=True))
        self.warnings = warnings_of(self.connection)

    def app(self, queue, limit, *declared, namespace=""):
        app = self._stack.enter_context(closing(Dibs(self._world.url, namespace=namespace)))
        app.task(name="label", queue=queue, limit=limit, fair="text", tags="text")(label)
        for name in declared:
            app.queue(name)
        return app

    def start(self, app, *queues):
        """Start a worker, and stop it again."""
        self._started += 1
        registration = Registration(started=self._started, queues=queues, catalog=app.schedules._pack_catalog())
        with closing(app.broker.consume(queues, limit=1)) as consumer:
            consumer.reconcile(registration)
        return app

    def call(self, text="x", **options):
        return enqueue(self.connection, "label", {"text": text}, **options)

    def limit_of(self, **options):
        """Make a call, and return the name of its limit. It has its turn and its tag in any case."""
        job_id = self.call(**options)
        ((headers,),) = self._world.sql("SELECT headers::jsonb FROM dibs.dibs_calls WHERE id = %s", [job_id])
        keys = headers["dibs-keys"]
        assert (keys["fair_label"], headers["dibs-tags"]) == ('text="x"', {"text": "x"})
        return None if keys["limit"] == "(fair turns)" else keys["limit"]


@pytest.fixture
def fleet(postgres_world):
    with ExitStack() as stack:
        yield Fleet(postgres_world, stack)


def results(app):
    return b"".join(outcome.result for outcome in app.drain() if isinstance(outcome, Done)).replace(b'"', b"")


def test_a_machine_does_not_wait_for_the_order_of_one_that_is_off(fleet):
    a, b = (fleet.start(fleet.app(host, Limit(host, ordered=True)), host) for host in "ab")

    for text, queue, priority in (("1", "a", 0), ("2", "b", 0), ("3", "b", 9), ("4", "a", 9)):
        fleet.call(text, queue=queue, priority=priority)

    assert (results(b), results(a), fleet.warnings) == (b"23", b"14", [])


@pytest.mark.parametrize("namespace", ["", "shop"])
def test_each_queue_has_the_limit_of_its_last_worker(fleet, namespace):
    for queue, limit in (("a", "old"), ("a", "a"), ("free", "old"), ("free", None), ("web", "web")):
        app = fleet.app("a", limit and Limit(limit, rate=1), "free", "web", namespace=namespace)
        fleet.start(app, queue)

    limits = [fleet.limit_of(queue=queue, namespace=namespace) for queue in (None, "a", "free", "web")]

    assert (limits, fleet.warnings) == (["a", "a", None, "web"], [])


def test_a_declared_queue_needs_no_worker_for_its_limit(fleet):
    fleet.start(fleet.app("b", SHARED, "bulk", "tenant-*"), "b")

    assert [fleet.limit_of(queue=queue) for queue in ("bulk", "tenant-7")] == ["printers"] * 2
    assert fleet.warnings == []


@pytest.mark.parametrize(
    "before",
    [None, Limit("hourly", rate=9), Limit("printers", ordered=True).by("text"), Limit("renamed", ordered=True)],
    ids=["no limit", "no order", "another key", "another name"],
)
@pytest.mark.parametrize("declared", ["bulk", "bu*"])
def test_a_new_order_holds_in_a_declared_queue_whose_worker_is_not_deployed_yet(fleet, before, declared):
    fleet.start(fleet.app("a", before, declared), "bulk")
    app = fleet.start(fleet.app("a", SHARED, declared), "a")
    fleet.start(fleet.app("a", SHARED), "a")  # a later app that lacks the queue

    fleet.call("1", queue="bulk")
    fleet.call("2", queue="a")

    places = fleet.connection.execute("SELECT count(*), count(DISTINCT limit_key) FROM dibs.dibs_order").fetchone()
    assert places == (2, 1)
    assert (results(app), fleet.warnings) == (b"12", [])


@pytest.mark.parametrize("before", [None, SHARED])
def test_machines_that_declare_each_others_queues_get_and_keep_their_own_orders(fleet, before):
    for host in "ab":
        fleet.start(fleet.app(f"print-{host}", before, "print-*"), f"print-{host}")

    for host in "abab":
        fleet.start(fleet.app(f"print-{host}", Limit(host, ordered=True), "print-*"), f"print-{host}", "shared")

    assert [fleet.limit_of(queue=f"print-{host}") for host in "ab"] == ["a", "b"]


def test_machines_with_one_default_queue_are_told_how_to_keep_their_own_orders(fleet, caplog):
    for host in "ab":
        fleet.start(fleet.app("default", Limit(host, ordered=True), "print-*"), f"print-{host}")

    assert "give the task that machine's queue=. task=label queue=print-a old=a new=b" in caplog.text
    assert fleet.limit_of(queue="print-a") == "b"

    caplog.clear()
    for host in "ab":
        fleet.start(fleet.app(f"print-{host}", Limit(host, ordered=True), "print-*"), f"print-{host}")

    assert ([fleet.limit_of(queue=f"print-{host}") for host in "ab"], caplog.text) == (["a", "b"], "")


@pytest.mark.parametrize(("own_queue", "declared"), [("a", "other"), ("free", "free")])
def test_a_machine_without_a_limit_does_not_join_the_order_of_another(fleet, own_queue, declared):
    fleet.start(fleet.app(own_queue, None, "free"), "free")
    fleet.start(fleet.app("a", SHARED, declared), "a")

    assert (fleet.limit_of(queue="free"), fleet.warnings) == (None, [])


def test_an_unknown_queue_gets_a_warning_and_its_order_from_its_first_worker(fleet, caplog):
    a = fleet.app("a", SHARED)
    fleet.app("b", SHARED).drain()

    first = fleet.call("y", queue="a", delay=3600)
    assert fleet.limit_of(queue="a", priority=9) is None

    assert ["start its worker" in warning for warning in fleet.warnings] == [True, True]
    with caplog.at_level("INFO", "dibs"):
        assert results(a) == b""
    assert "limit starts no job until the waiting jobs are in order" in caplog.text
    a.control.retry(first)
    assert results(a) == b"yx"


def test_an_invalid_call_uses_no_start_of_a_rate(fleet):
    app = fleet.start(fleet.app("a", Limit("hourly", rate=1, per=3600)), "a")

    enqueue(fleet.connection, "label", {"text": "x", "unknown": 1})
    fleet.call("x")

    assert results(app) == b"x"


def count_rows(world):
    tables = "dibs_tasks", "dibs_profile_tasks", "dibs_profile_queues"
    return [world.sql(f"SELECT count(*) FROM dibs.{table}")[0][0] for table in tables]


def with_tasks(app, names, limit):
    for name in names:
        app.task(name=name, queue="q0", limit=limit)(label)
    return app


@pytest.mark.parametrize("workers", [1, 20])
def test_the_rows_grow_with_tasks_plus_queues_and_not_with_deployments(fleet, postgres_world, workers):
    queues = [f"q{number}" for number in range(20)]

    for version in range(3):
        limit = Limit(f"v{version}", ordered=True)
        app = with_tasks(fleet.app("q0", limit, *queues), map(str, range(29)), limit)
        for first in range(workers):
            fleet.start(app, *queues[first::workers])

    assert count_rows(postgres_world) == [30, 30, 20]
    assert {fleet.limit_of(queue=queue) for queue in queues} == {"v2"}


def test_a_queue_keeps_the_limit_of_a_task_that_its_newest_worker_lacks(fleet, postgres_world):
    fleet.start(with_tasks(fleet.app("a", Limit("a", rate=1)), ["other"], None), "a")
    fleet.start(fleet.app("b", Limit("b", rate=1)), "b")
    with closing(Dibs(postgres_world.url)) as later:
        fleet.start(with_tasks(later, ["other"], None), "a")

    assert [fleet.limit_of(queue=queue) for queue in "ab"] == ["a", "b"]
    assert count_rows(postgres_world)[:2] == [2, 3]


def test_a_rollback_brings_back_the_limits_that_a_deployment_has_replaced(fleet):
    old, new = (fleet.app("a", Limit(name, rate=1)) for name in ("old", "new"))
    for app, queue in ((old, "a"), (new, "a"), (old, "a"), (new, "b")):
        fleet.start(app, queue)

    assert [fleet.limit_of(queue=queue) for queue in "ab"] == ["old", "new"]


def test_each_queue_keeps_its_limit_through_a_migration_also_for_the_role_of_a_trigger(fleet, postgres_world):
    for queue, limit in (("a", "a"), ("free", None), ("b", "b")):
        fleet.start(fleet.app(queue, limit and Limit(limit, rate=1), "bulk-*"), queue).close()
    make_older(postgres_world)
    with postgres_world.node.role() as login:
        role = login.partition(":")[0]
        postgres_world.sql(f"""
            GRANT USAGE ON SCHEMA dibs TO {role};
            GRANT SELECT ON dibs.dibs_tasks TO {role};
            GRANT SELECT, INSERT ON dibs.dibs_calls, dibs.dibs_states, dibs.dibs_waiting, dibs.dibs_tags TO {role}
        """)

        assert main(["migrate", "--url", postgres_world.url]) == 0

        with psycopg.connect(postgres_world.url_for(user=login), autocommit=True) as fleet.connection:
            limits = [fleet.limit_of(queue=queue) for queue in ("a", "b", "free", "bulk-1", "unknown")]
    assert limits == ["a", "b", None, "b", None]
    assert count_rows(postgres_world)[0] == 1
