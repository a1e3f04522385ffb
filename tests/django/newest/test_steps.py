"""Steps in Django's tasks. A rollback would undo the work of a step, but not its saved result."""

TASKS = """
from asgiref.sync import sync_to_async
from django.db import transaction
from django.tasks import task
from dibs import step
from shop.models import Order

@step
def create(number: int) -> int:
    with transaction.atomic():
        return Order.objects.create().pk

def write(where):
    with transaction.atomic():
        inside = where == "inside" and create(0)
    return [create(1), create(2)]

@task
def order(where):
    return write(where)

@task
async def aorder(where):
    return await sync_to_async(write)(where)
"""
TESTS = """
from django.test import TestCase, TransactionTestCase

from dibs.testing import Sandbox
from shop.models import Order
from shop.tasks import aorder, order


class Cases:
    def test_steps(self):
        with Sandbox(interrupts=True, failures="ignore") as sandbox:
            results = [task.enqueue(where) for where in ("after", "inside") for task in (order, aorder)]
            sandbox.drain()
            for result in results:
                result.refresh()

        rows = sorted(Order.objects.values_list("pk", flat=True))
        self.assertEqual(sorted(results[0].return_value + results[1].return_value), rows)
        for result in results[2:]:
            self.assertIn("Put the block inside the step", result.errors[0].traceback)


class InTransaction(Cases, TestCase):
    pass


class WithCommits(Cases, TransactionTestCase):
    pass
"""


def test_7_a_step_is_refused_inside_atomic_and_works_around_it(project):
    project.append("shop/tasks.py", TASKS)
    project.append("shop/test_steps.py", TESTS)

    assert "Found 2 test(s)" in project.manage("test", "shop.test_steps")
