"""Paused tasks, early retries and replays with a rate, on every broker."""

import itertools
from contextlib import closing

import pytest

from dibs import Backoff, BadOption, Dibs, Limit, UsageError
from dibs.brokers.rabbitmq.gate.consumer import consumer as rabbit_consumer
from dibs.brokers.sql.pauses import pause_table, paused_jobs
from dibs.client import unserved
from dibs.model.message import now_ms
from tests.conftest import make_world
from tests.support.waiting import receive, until

ONE = Limit("one", running=1)


class Shop:
    """An app whose tasks note their runs."""

    def __init__(self, url, **options):
        self.app = app = Dibs(url, **options)
        self.control, self.ran = app.control, []
        self.is_down = True

        def define(name, **options):
            def task(number: int = 0) -> int:
                self.ran.append((name, number))
                return number

            return app.task(name=name, **options)(task)

        self.bill, self.mail = define("bill"), define("mail", queue="default")
        self.sync, self.push = define("sync", limit=ONE), define("push", limit=ONE)
        self.index = define("index", unique=True)

        @app.task(name="call", retries=1, backoff=Backoff(first=3600, limit=3600, jitter=False))
        def call() -> None:
            if self.is_down:
                raise ConnectionError("503")

        @app.task(name="fail", retries=0)
        def fail() -> int:
            raise ValueError("boom")

        self.call, self.fail = call, fail
        self.fail_alone = app.task(name="fail_alone", retries=0, limit=ONE)(lambda: 1 / 0)

    def drain_until(self, count):
        until(lambda: self.app.drain() is not None and len(self.ran) >= count)


@pytest.fixture
def shop(world, monkeypatch):
    monkeypatch.setattr(rabbit_consumer, "_PAUSE_DELAY", 0.25)
    made = Shop(world.url, namespace=getattr(world, "namespace", ""))
    yield made
    made.app.close()


@pytest.fixture(params=["sqlite", "postgres"])
def sql_shop(request):
    with closing(make_world(request.param, request)) as world:
        made = Shop(world.url)
        yield made
        made.app.close()


def test_a_paused_task_waits_while_its_queue_and_its_limit_go_on(shop):
    jobs = [shop.bill.enqueue(1), shop.sync.enqueue(1)]
    shop.control.pause_task("bill")
    shop.control.pause_task("sync")
    jobs += [shop.bill.enqueue(2), shop.sync.enqueue(2)]
    shop.mail.enqueue()
    shop.push.enqueue()

    shop.drain_until(2)

    assert sorted(shop.ran) == [("mail", 0), ("push", 0)]
    assert [pause.task for pause in shop.control.paused_tasks()] == ["bill", "sync"]
    shop.control.resume_task("bill")
    shop.control.resume_task("sync")
    shop.drain_until(6)
    assert sorted(shop.ran[2:]) == [("bill", 1), ("bill", 2), ("sync", 1), ("sync", 2)]
    until(lambda: all(job.info().status == "done" for job in jobs))
    assert [(job.info().attempt, len(job.info().runs)) for job in jobs] == [(1, 1)] * 4
    until(lambda: shop.control.paused_tasks() == [])


def test_a_pause_ends_by_itself(shop):
    began = now_ms()
    shop.control.pause_task("bill", duration=1)
    job = shop.bill.enqueue()

    shop.drain_until(1)

    until(lambda: shop.control.paused_tasks() == [] and job.info().status == "done")
    assert job.info().started >= began + 500


def test_a_replay_with_a_rate_spreads_the_starts(shop):
    shop.fail.enqueue()
    shop.fail_alone.enqueue()
    shop.mail.enqueue(shop.fail.prepare().output)
    shop.fail.enqueue()
    until(lambda: shop.app.drain() is not None and len(shop.control.dead()) == 4)

    assert shop.control.replay(all=True, per_second=0.001) == 4

    until(lambda: shop.app.drain() is not None and shop.control.dead())
    shop.app.drain()
    assert len(shop.control.dead()) == 1


def test_a_replay_with_a_rate_gives_each_job_its_time(sql_shop):
    jobs = [sql_shop.fail.enqueue() for _ in range(3)]
    sql_shop.app.drain()

    sql_shop.control.replay(all=True, per_second=0.01)

    dues = sorted(job.info().due for job in jobs)
    assert [round(later - earlier, -4) for earlier, later in itertools.pairwise(dues)] == [100_000] * 2


def test_a_pause_takes_ready_jobs_out_of_the_way_and_keeps_their_order(sql_shop, monkeypatch):
    monkeypatch.setattr(paused_jobs, "BATCH", 2)
    for number in range(5):
        sql_shop.bill.enqueue(number)
    later = sql_shop.bill.using(delay=600).enqueue(9)
    due = later.info().due

    sql_shop.control.pause_task("bill")

    assert [(queue.ready, queue.delayed) for queue in sql_shop.control.queues()] == [(0, 6)]
    sql_shop.control.resume_task("bill")
    sql_shop.app.drain()
    assert sql_shop.ran == [("bill", number) for number in range(5)]
    assert abs(later.info().due - due) < 60_000


def test_one_claim_delays_the_following_jobs_too(sql_shop):
    sql_shop.control.pause_task("bill")
    for number in range(20):
        sql_shop.bill.enqueue(number)

    with closing(sql_shop.app.broker.consume(["default"], limit=1)) as consumer:
        assert consumer.receive(1) == []

    assert [(queue.ready, queue.running, queue.delayed) for queue in sql_shop.control.queues()] == [(0, 0, 20)]


def test_a_waiting_worker_sees_a_pause_at_once(sql_shop):
    with closing(sql_shop.app.broker.consume(["default"], limit=1)) as consumer:
        consumer.run_in_background()
        assert consumer.receive(1) == []
        sql_shop.control.pause_task("bill")
        sql_shop.bill.enqueue()
        sql_shop.mail.enqueue()

        assert [each.message.task for each in receive(consumer, 1)] == ["mail"]


def test_a_job_is_never_delayed_for_long_and_workers_extend_its_delay(sql_shop, monkeypatch):
    jobs = [sql_shop.bill.enqueue(), sql_shop.sync.enqueue()]
    sql_shop.control.pause_task("bill")
    sql_shop.control.pause_task("sync")
    assert all(job.info().due <= now_ms() + 3_660_000 for job in jobs)  # a rollback must not strand them
    monkeypatch.setattr(pause_table, "LONGEST_DELAY", 10 * 3600.0)

    until(lambda: sql_shop.app.drain() == [] and all(job.info().due > now_ms() + 9 * 3_600_000 for job in jobs))

    assert sql_shop.ran == []


def test_calls_of_a_paused_unique_task_still_merge(sql_shop):
    first = sql_shop.index.enqueue()
    sql_shop.control.pause_task("index")
    second = sql_shop.index.enqueue()
    sql_shop.app.drain()

    sql_shop.control.resume_task("index")

    assert sql_shop.ran == []
    sql_shop.app.drain()
    assert (second.id, sql_shop.ran) == (first.id, [("index", 0)])


def test_a_flow_waits_for_its_paused_member(sql_shop):
    sql_shop.control.pause_task("bill")
    last = sql_shop.mail.enqueue(sql_shop.bill.prepare(7).output)
    sql_shop.app.drain()
    assert last.info().status == "pending"

    sql_shop.control.resume_task("bill")
    sql_shop.app.drain()

    assert sql_shop.ran == [("bill", 7), ("mail", 7)]


def test_a_paused_job_can_be_cancelled_and_can_expire(sql_shop):
    cancelled = sql_shop.bill.enqueue()
    sql_shop.control.pause_task("bill")
    expired = sql_shop.bill.using(expires=0.001).enqueue()
    until(lambda: now_ms() > expired.info().expires + 100)

    cancelled.cancel()
    sql_shop.app.drain()

    assert (cancelled.info().status, expired.info().reason, sql_shop.ran) == ("cancelled", "expired", [])


def test_a_paused_job_keeps_its_place_in_an_order(sql_shop):
    line = Limit("line", ordered=True)
    first = sql_shop.app.task(name="first", limit=line)(lambda: sql_shop.ran.append("first"))
    second = sql_shop.app.task(name="second", limit=line)(lambda: sql_shop.ran.append("second"))
    sql_shop.control.pause_task("first")
    first.enqueue()
    second.enqueue()
    assert sql_shop.app.drain() == []

    sql_shop.control.resume_task("first")

    sql_shop.drain_until(2)
    assert sql_shop.ran == ["first", "second"]


def test_a_burst_does_not_wait_for_the_jobs_behind_a_paused_one(shop, monkeypatch):
    monkeypatch.setattr(rabbit_consumer, "_PAUSE_DELAY", 3600.0)
    monkeypatch.setattr("dibs.execution.drain._TIMEOUT", 3600.0)  # like a worker, it must not give up
    post = shop.app.task(name="post", limit=Limit("line", ordered=True))(lambda: None)
    shop.control.pause_task("post")
    post.enqueue()
    post.enqueue()

    assert shop.app.drain() == []


def test_a_caller_that_waits_learns_of_the_pause(monkeypatch):
    monkeypatch.setattr(unserved, "TIMEOUT", 60.0)
    shop = Shop("memory://")
    with closing(shop.app), closing(shop.app.broker.consume(["default"], limit=1)):
        job = shop.bill.enqueue()
        shop.control.pause_task("bill")

        assert unserved.explain(shop.app.broker, job.id, "default").startswith("Task 'bill' in memory:// is paused")


def test_a_pause_belongs_to_its_namespace(sql_shop):
    other = Shop(sql_shop.app.url, namespace="other")
    with closing(other.app):
        other.bill.enqueue()
        other.app.broker.declare(other.app.declared())
        sql_shop.control.pause_task("bill")

        other.app.drain()

        assert (other.ran, other.control.paused_tasks()) == ([("bill", 0)], [])


def test_retry_starts_only_jobs_that_wait_for_a_retry(sql_shop):
    failed, planned = sql_shop.call.enqueue(), sql_shop.call.using(delay=600).enqueue()
    sql_shop.app.drain()
    sql_shop.is_down = False

    assert sql_shop.control.retry(task="mail") == 0
    assert sql_shop.control.retry(task="call") == 1

    sql_shop.app.drain()
    assert (failed.info().status, failed.info().attempt, planned.info().status) == ("done", 2, "delayed")


def test_retry_does_not_start_a_paused_task(sql_shop):
    job = sql_shop.call.enqueue()
    sql_shop.app.drain()
    sql_shop.control.pause_task("call")

    assert sql_shop.control.retry(all=True) == 1
    assert sql_shop.app.drain() == []

    assert (job.info().status, sql_shop.control.retry(all=True)) == ("delayed", 0)


@pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)
def test_rabbitmq_refuses_to_retry_a_job_in_its_delay_queues(shop):
    job = shop.call.enqueue()
    until(lambda: shop.app.drain() is not None and job.status() == "delayed")

    with pytest.raises(UsageError, match="cannot take a job out of its delay"):
        shop.control.retry(all=True)


@pytest.mark.parametrize(
    "call",
    [
        lambda control: control.retry(),
        lambda control: control.retry(task=None),
        lambda control: control.retry(task="call", all=True),
        lambda control: control.retry(status="dead"),
        lambda control: control.retry(tags=5),
        lambda control: control.replay(all=True, per_second=0),
        lambda control: control.replay(all=True, per_second=float("nan")),
        lambda control: control.pause_task("bill", duration=0),
        lambda control: control.pause_task(None),
    ],
)
def test_invalid_arguments_are_refused(call):
    with closing(Dibs("memory://")) as app, pytest.raises(BadOption):
        call(app.control)
