"""The project that the manual ports from Celery, on a real worker and in its own tests."""

import re

import pytest

from tests.docs.reader import DOCS, blocks

PAGES = "switching/celery.md", "reference/celery.md", "switching/celery-task-classes.md", "switching/celery-beat.md"
#: Stands in for django-celery-beat, with the fields that the manual's script reads.
BEAT = """
    from datetime import UTC, datetime, timedelta
    from types import SimpleNamespace as Row
    from zoneinfo import ZoneInfo

    empty = "interval crontab clocked solar queue routing_key priority expires expire_seconds start_time".split()
    usual = dict(task="shop.tasks.sweep", args="[1]", kwargs="{}", headers="{}", enabled=True, one_off=False)
    often, tomorrow = Row(every=5, period="minutes"), Row(clocked_time=datetime.now(UTC) + timedelta(days=1))

    def cron(day):
        zone = ZoneInfo("Europe/Berlin")
        return Row(minute="30", hour="4", day_of_month=day, month_of_year="2", day_of_week="1", timezone=zone)

    rows = {
        "often": dict(interval=often, queue="celery"),
        "on Mondays": dict(crontab=cron("*"), args="", kwargs='{"days": 2}', queue="mail"),
        "disabled": dict(interval=often, enabled=False),
        "tomorrow": dict(clocked=tomorrow, one_off=True),
        "has run": dict(clocked=tomorrow, one_off=True, total_run_count=1),
        "first Monday": dict(crontab=cron("1-7")),
        "once": dict(interval=often, one_off=True),
        "removed": dict(interval=often, task="shop.tasks.removed"),
        "hourly": dict(interval=often),
    }
    rows = [
        Row(**dict.fromkeys(empty) | usual | {"pk": pk, "name": name, "total_run_count": 0} | row)
        for pk, (name, row) in enumerate(rows.items())
    ]
    PeriodicTask = Row(objects=Row(exclude=lambda task: rows))
"""


@pytest.fixture
def ported(project):
    (project.directory / "shop" / "tasks.py").unlink()
    (project.directory / "shop" / "tests.py").unlink()
    project.append("shop/bank.py", "def charge(order_id, key): ...")
    project.append("shop/models.py", "Order.add_to_class('state', models.TextField())")
    project.configure("database['OPTIONS'] = {'transaction_mode': 'IMMEDIATE'}")
    for block in blocks("".join((DOCS / page).read_text() for page in PAGES)):
        if block.code.startswith("# settings.py"):
            project.configure(block.code.replace("...", "'shop'"))
        elif block.language == "python":
            project.append(block.code.split()[1].rstrip(","), block.code)
    return project


#: More tests for the project of the page.
DIRECT_CALLS = """
    from dibs import JobFailed
    from dibs.django import app

    @app.task
    def checkout():
        charge(7)

    @app.task
    async def acheckout():
        charge(7)

    class DirectCallTests(TestCase):
        def setUp(self):
            self.sandbox = self.enterContext(Sandbox(failures="ignore"))
            self.bank = self.enterContext(patch("shop.bank.charge", side_effect=ConnectionError("closed")))

        def runs_of(self, job):
            self.sandbox.advance(3000)
            with self.assertRaisesRegex(JobFailed, "ConnectionError: closed$"):
                job.result()
            return len(job.info().runs)

        def test_a_job_runs_six_times(self):
            self.assertEqual(self.runs_of(charge.delay(7)), 6)

        def test_a_direct_call_raises_the_original_error(self):
            self.assertRaises(ConnectionError, charge, 7)

        def test_a_direct_call_does_not_retry_the_calling_job(self):
            self.assertEqual([self.runs_of(task.delay()) for task in (checkout, acheckout)], [1, 1])

        def test_a_job_can_catch_the_error_of_a_direct_call_of_its_own_task(self):
            def pay(order_id, key):
                if order_id == 8:
                    raise ConnectionError
                self.assertRaises(ConnectionError, charge, 8)

            self.bank.side_effect = pay
            job = charge.delay(7)
            self.sandbox.drain()

            self.assertEqual([run.outcome for run in job.info().runs], ["done"])
"""


def test_the_tests_of_the_page_pass_and_its_task_can_be_called_directly(ported):
    ported.append("shop/tests.py", DIRECT_CALLS)

    assert "Ran 6 tests" in ported.manage("test", "shop")


def test_a_worker_calls_the_handlers_around_a_retry_and_a_wrong_annotation(ported):
    ported.append(
        "shop/tasks.py",
        """
        from dibs import Retry

        calls = []

        class Records(TracksOrder):
            def before_start(self, job): calls.append("start")
            def on_retry(self, job, error): calls.append("retry")
            def after_return(self, job):
                order = Order.objects.get(pk=job.arguments["order_id"])
                Order.objects.filter(pk=order.pk).update(state=" ".join([*calls, order.state]))
                calls.clear()

        @Records.attach
        @app.task
        def pack(order_id: str, error: str):
            if error == "always":
                raise Retry(delay=0)
            if error == "other":
                raise LookupError
        """,
    )
    ported.manage("migrate", "--run-syncdb")
    ported.shell("for error in 'none', 'other', 'always': pack.delay(Order.objects.create().pk, error)")

    ported.manage("dibs", "worker", "-p", "1", "--burst")

    assert ported.shell("print(*Order.objects.order_by('pk').values_list('state', flat=True), sep=', ')") == (
        "start shipped, start failed, start retry start retry start retry start failed"
    )


def test_the_script_copies_the_rows_of_beat_and_names_the_others(ported):
    ported.append("django_celery_beat/models.py", BEAT)
    ported.manage("migrate")

    printed = ported.manage("shell", "--no-imports", "-c", "import copy_beat")
    found = ported.shell("""
        jobs = [app.schedules.run(name).info() for name in ("often", "on Mondays")]
        print(
            {each.name: each.rule for each in map(app.schedules.get, ("often", "on Mondays"))},
            app.schedules.get("disabled").status,
            [job.queue for job in jobs],
            [job.id for job in app.jobs(status="delayed").jobs],
        )
    """)

    assert re.findall("Not copied: (.*?):", printed) == ["first Monday", "once", "removed", "hourly"]
    assert found == (
        "{'often': Every(minutes=5, overlap=True), "
        "'on Mondays': Cron('30 4 * 2 1', zone='Europe/Berlin', overlap=True)} "
        "paused ['default', 'mail'] ['beat-3']"
    )
