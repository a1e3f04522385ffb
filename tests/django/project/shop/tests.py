from asgiref.sync import sync_to_async
from django.core.management import CommandError, call_command
from django.test import TestCase

from dibs.django import app
from shop.models import Order
from shop.tasks import acount, count


class OrderTests(TestCase):
    def test_jobs_see_the_rows_of_the_test_and_leave_its_connection_open(self):
        Order.objects.create()
        jobs = [count.enqueue(), acount.enqueue()]

        app.drain()

        assert [*(job.result(0) for job in jobs), Order.objects.count()] == [1, 1, 1]

    async def test_an_async_test_can_drain(self):
        await Order.objects.acreate()

        jobs = [await count.aenqueue(), await acount.aenqueue()]
        app.drain()
        jobs += [await count.aenqueue(), await acount.aenqueue()]
        await sync_to_async(app.drain)()
        jobs += await app.aenqueue_many([count.prepare(), acount.prepare()])
        await app.adrain()

        assert [job.result(0) for job in jobs] == [1] * 6

    def test_no_real_worker_starts(self):
        with app.worker(), self.assertRaisesMessage(CommandError, "real queue"):
            call_command("dibs", "worker", "--burst")
