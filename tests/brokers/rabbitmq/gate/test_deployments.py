"""Waiting jobs that meet new code or an operator, on a real server."""

from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, Header, Limit, Unique
from dibs.model.diagnostics import Unreconciled
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)


@pytest.fixture
def ran():
    return []


@pytest.fixture
def deploy(world, ran):
    def deploy(**options):
        app = stack.enter_context(closing(Dibs(world.url, namespace=world.namespace)))

        @app.task(name="book", **options)
        def book(number: int) -> None:
            ran.append(number)

        return app, book

    with ExitStack() as stack:
        yield deploy


def test_code_without_any_gated_task_frees_the_jobs_of_a_rate(deploy, ran):
    old, book = deploy(limit=Limit("slow", rate=1, per=3600))
    old.enqueue_many([book.prepare(number) for number in range(4)])
    new, _ = deploy()

    until(lambda: new.drain() is not None and len(ran) == 4)


def test_a_new_order_includes_plain_jobs_and_names_the_delayed_ones(deploy, ran):
    old, book = deploy()
    old.enqueue_many([book.prepare(number) for number in range(10)])
    book.using(delay=3600).enqueue(99)
    new, book = deploy(limit=Limit("line", ordered=True))
    book.enqueue(10)

    until(lambda: new.drain() is not None and len(ran) == 11)

    assert ran == list(range(11))
    unreachable = [Unreconciled(task="book", is_unreachable=True)]
    until(lambda: new.drain() is not None and new.broker.examine().unreconciled == unreachable)


def test_retry_reaches_a_gated_job_while_no_worker_runs(deploy, ran):
    plain = deploy()[1].using(delay=3600).enqueue(0)
    app, book = deploy(limit=Limit("one", running=1))
    gated = book.using(delay=3600).enqueue(1)

    assert app.broker.retry([plain.id, gated.id]) == [gated.id]

    until(lambda: gated.info().status == "ready")
    until(lambda: app.drain() is not None and ran == [1])


def test_a_new_debounce_ends_with_the_newest_arguments(deploy, ran):
    old, book = deploy()
    old.enqueue_many([book.using(headers={"shop": "a"}, priority=1).prepare(number) for number in range(8)])
    new, book = deploy(unique=Unique(by=Header("shop"), debounce=3600))
    book.using(headers={"shop": "a"}, debounce=0).enqueue(8)

    until(lambda: new.drain() is not None and ran)

    assert ran == [8]
