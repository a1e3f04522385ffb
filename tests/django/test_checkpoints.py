"""Checkpoints beside Django's transactions, and the manual's backfill."""

from tests.docs.reader import DOCS, blocks

TASKS = """
from asgiref.sync import sync_to_async
from dibs import Checkpoint, Snooze, current_job

def write(last, where="after", using="default"):
    for number in range(last.value + 1, 4):
        with transaction.atomic(using=using, savepoint=False):
            Order.objects.create()
            if where == "inside":
                last.save(number)
            elif where == "on_commit":
                transaction.on_commit(lambda: last.save(number))
        last.save(number)

@app.task
def save(where, using="default", *, last: Checkpoint[int] = Checkpoint(0)):
    write(last, where, using)

@app.task
async def asave(where, using="default", *, last: Checkpoint[int] = Checkpoint(0)):
    await sync_to_async(write)(last, where, using)
    last.save(3)

@app.task
def wrapped(*, last: Checkpoint[int] = Checkpoint(0)):
    last.save(1)

@app.around
def wrap_in_atomic(job):
    from contextlib import nullcontext
    return transaction.atomic() if job.task == wrapped.name else nullcontext()

@app.task
def wait():
    if not current_job().snoozes:
        raise Snooze(60)
"""
TESTS = """
from django.db import transaction
from django.test import TestCase, TransactionTestCase

from dibs.testing import Sandbox
from shop.models import Order
from shop.tasks import asave, save, wait, wrapped


class Cases:
    databases = {"default", "other"}

    def setUp(self):
        self.sandbox = self.enterContext(Sandbox(interrupts=True, failures="ignore"))

    def check_resumes(self, task, where):
        before = Order.objects.count()
        job = task.enqueue(where)
        self.assertEqual((len(self.sandbox.drain()), job.status()), (4, "done"), job.info().error)
        self.assertEqual(Order.objects.count() - before, 3)

    def check_refusal(self, job, alias):
        self.sandbox.drain()
        self.assertRegex(job.info().error, rf"UsageError: .* inside transaction.atomic.. on database '{alias}'")

    def test_a_save_after_the_block(self):
        for task in (save, asave):
            self.check_resumes(task, "after")

    def test_a_save_inside_a_block_of_another_database(self):
        self.check_refusal(save.enqueue("inside", "other"), "other")

    def test_a_save_inside_the_block_of_a_coroutine(self):
        self.check_refusal(asave.enqueue("inside"), "default")

    def test_a_save_inside_the_block_of_a_hook(self):
        self.check_refusal(wrapped.enqueue(), "default")

    def test_a_snooze_needs_no_retries(self):
        job = wait.enqueue()
        self.sandbox.advance(60)
        self.assertEqual(job.status(), "done")


class InTransaction(Cases, TestCase):
    pass


class Committing(Cases, TransactionTestCase):
    def test_a_save_on_commit(self):
        self.check_resumes(save, "on_commit")

    def test_a_drain_inside_a_block(self):
        job = save.enqueue("after")
        with transaction.atomic():
            self.assertEqual((len(self.sandbox.drain()), job.status()), (4, "done"))
"""


def test_a_save_is_refused_only_inside_a_block_that_the_run_has_opened(project):
    project.configure("DATABASES['other'] = database | {'NAME': database['NAME'].with_name('other.db')}")
    project.append("shop/tasks.py", TASKS)
    project.append("shop/test_saves.py", TESTS)

    assert "Ran 12 tests" in project.manage("test", "shop.test_saves")


def test_a_block_that_an_earlier_job_left_open_refuses_no_save(project):
    project.append("shop/tasks.py", TASKS)
    project.manage("migrate", "--run-syncdb")

    found = project.shell("""
        abandoned = transaction.get_connection()
        leave_transaction_open.enqueue()
        job = save.enqueue("after")
        app.drain()
        print(abandoned.in_atomic_block, job.status())
    """)

    assert found == "True done"


def test_a_task_of_the_backport_has_its_own_checkpoint_in_each_call(project):
    project.configure("INSTALLED_APPS.append('django_tasks')")
    project.append(
        "shop/tasks.py",
        """
        import django_tasks
        from dibs import Checkpoint

        @django_tasks.task()
        def step(*, last: Checkpoint[int] = Checkpoint(0)):
            last.save(last.value + 1)
            return last.value
        """,
    )

    found = project.shell("""
        results = [step.enqueue(), step.enqueue()]
        app.drain()
        for result in results:
            if not result.is_finished:  # on Django 6, dibs has stored it
                result.refresh()
        print(step.call(), step.call(), *[result.return_value for result in results])
    """)

    assert found == "1 1 1 1"


def test_the_backfill_of_the_manual_passes_its_test(project):
    project.configure("INSTALLED_APPS = ['shop', 'dibs.django']; backend['OPTIONS'] = {'on_commit': True}")
    for block in blocks((DOCS / "recipes" / "backfill.md").read_text()):
        if block.code.startswith("# shop/"):
            (project.directory / block.code.split()[1]).write_text(block.code)

    assert "Ran 1 test" in project.manage("test", "shop")
