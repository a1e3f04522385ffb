"""Jobs inside the transaction of Django's `TestCase`, which is never committed."""

import pytest

TESTS = """
from contextlib import suppress

from asgiref.sync import async_to_sync
from django.test import TestCase

from dibs.testing import Sandbox
from shop.tasks import *

@app.task
def relay(number):
    with transaction.atomic():
        double.enqueue(number)

class Tests(TestCase):
    def setUp(self):
        self.sandbox = self.enterContext(Sandbox(failures="raise"))

    def numbers(self):
        return [job.arguments["number"] for job in self.sandbox.enqueued(double)]

    def test_the_outermost_block_counts(self):
        first = double.enqueue(1)
        with transaction.atomic():
            with transaction.atomic():
                async_to_sync(double.aenqueue)(2)
                app.enqueue_in(connection, [double.prepare(3)])
                first.cancel()
            with suppress(KeyError), transaction.atomic():
                double.enqueue(4)
                async_to_sync(app.aenqueue_many)([double.prepare(5)])
                raise KeyError
            assert (self.numbers(), first.status()) == ([1], "ready")
        assert (self.numbers(), first.status()) == ([1, 2, 3], "cancelled")

    def test_a_rollback_leaves_no_job(self):
        with transaction.atomic():
            with transaction.atomic():
                double.enqueue(1)
                app.enqueue_in(connection, [double.prepare(2)])
            transaction.set_rollback(True)
        with transaction.atomic():
            double.enqueue(3)
        with transaction.atomic(savepoint=False):
            double.enqueue(4)
            transaction.set_rollback(True)
        assert self.numbers() == [3]

    def test_eager_jobs_run_at_the_end_of_the_block(self):
        self.sandbox.eager = True
        ran = []
        job = app.task(name="note")(lambda: ran.append(Order.objects.count()))
        with transaction.atomic(savepoint=False):
            job.enqueue()
            Order.objects.create()
        assert ran == [1]

    def test_one_drain_runs_a_chain(self):
        relay.enqueue(1)
        assert len(self.sandbox.drain()) == 2

    def test_the_callbacks_of_the_project_still_need_capturing(self):
        with self.captureOnCommitCallbacks(execute=True) as callbacks:
            with transaction.atomic():
                transaction.on_commit(lambda: double.enqueue(2))
                double.enqueue(1)
            assert self.numbers() == [1]
        assert (self.numbers(), len(callbacks)) == ([1, 2], 1)

class WithoutSandbox(TestCase):
    databases = "__all__"

    def test_the_blocks_of_all_databases_count(self):
        double.enqueue(1)
        for must_fail in (True, False):
            with transaction.atomic(using="other"):
                with transaction.atomic(savepoint=False):
                    relay.enqueue(2)
                assert len(app.jobs().jobs) == 1
                transaction.set_rollback(must_fail, using="other")
        assert [done.result for done in app.drain()] == [b"2", b"null", b"4"]
"""


@pytest.mark.parametrize("options", [{}, {"on_commit": True}, {"database": "default"}])
def test_the_blocks_of_the_application_decide(project, options):
    project.configure(f"backend['OPTIONS'] = {options}\nDATABASES['other'] = database | {{'NAME': 'other.db'}}")
    project.append("shop/test_blocks.py", TESTS)

    assert "Ran 6 tests" in project.manage("test", "shop.test_blocks")
