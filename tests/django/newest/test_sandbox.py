"""`dibs.testing` with `django.tasks`, under `manage.py test`."""

TASKS = """
from django.tasks import task

from dibs import Every
from dibs.django import task_options
from shop.models import Order


@task(takes_context=True)
def count(context, extra, factor=1):
    return Order.objects.count() * factor + extra


@task
async def acount():
    return await Order.objects.acount()


@task
@task_options(schedule=Every(hours=1))
def hourly():
    Order.objects.create()
"""
TESTS = """
from datetime import timedelta

from django.test import TestCase

from dibs.testing import Sandbox
from reports.tasks import acount, count, hourly
from shop.models import Order


class Tests(TestCase):
    def setUp(self):
        self.sandbox = self.enterContext(Sandbox())
        Order.objects.create()

    def test_arguments_and_results(self):
        results = [count.enqueue(5), acount.enqueue()]
        self.assertEqual(self.sandbox.assert_enqueued(count, extra=5).arguments, {"extra": 5, "factor": 1})
        self.sandbox.drain()
        self.assertEqual([each.task.get_result(each.id).return_value for each in results], [6, 1])

    def test_ticks(self):
        self.sandbox.advance(timedelta(hours=3))
        self.assertEqual([job.status for job in self.sandbox.enqueued(hourly)], ["done"] * 3)
        self.assertEqual(Order.objects.count(), 4)

    def test_run_after(self):
        self.sandbox.now += timedelta(days=1)
        for run_after in (timedelta(minutes=1), self.sandbox.now + timedelta(minutes=1)):
            count.using(run_after=run_after).enqueue(0)
        for seconds, status in ((59, "delayed"), (1, "done")):
            self.sandbox.advance(seconds)
            self.assertEqual([job.status for job in self.sandbox.enqueued(count)], [status] * 2)

    async def test_eager(self):
        self.sandbox.eager = True
        for result in (await count.aenqueue(0), await acount.aenqueue(), count.enqueue(0)):
            await result.arefresh()
            self.assertEqual(result.return_value, 1)
"""


def test_a_test_case_inspects_and_runs_tasks_inside_its_transaction(project):
    project.configure("INSTALLED_APPS = ['shop', 'reports', 'dibs.django']")
    for name, code in {"__init__": "", "tasks": TASKS, "tests": TESTS}.items():
        project.append(f"reports/{name}.py", code)

    assert "Ran 4 tests" in project.manage("test", "reports")
    assert list(project.directory.glob("dibs*")) == []
