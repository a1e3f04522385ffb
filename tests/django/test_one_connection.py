"""With the option `database`, a request inside `atomic()` waits for no other connection."""

import pytest

from dibs.brokers.contract import Queue
from tests.django.conftest import use_postgres
from tests.support.pgbouncer import PgBouncer
from tests.support.proxy import Proxy

FINDER = """
import os
from django.db.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        return super().get_connection_params() | dict(port={port}, dbname=os.environ["FOUND_DATABASE"], user="app")
"""


def test_a_request_opens_no_connection_of_dibs_even_after_its_commit(project, postgres_world):
    postgres_world.open().queues()
    with Proxy(postgres_world.node.port) as proxy:
        use_postgres(project, postgres_world, proxy.port)

        project.shell("""
            from asgiref.sync import async_to_sync
            app.queue("mail.bulk")
            with transaction.atomic():
                double.using(queue="mail.bulk").enqueue(1)
                async_to_sync(double.aenqueue)(2)
                app.send("default", {"plain": True})
        """)

        assert proxy.accepted == 1
    assert {queue.name: queue.ready for queue in postgres_world.open().queues()} == {"default": 2, "mail.bulk": 1}


def test_a_request_reads_jobs_and_schedules_on_its_own_connection(project, postgres_world):
    postgres_world.open().declare([Queue(name="default")])
    with Proxy(postgres_world.node.port) as proxy:
        use_postgres(project, postgres_world, proxy.port)

        seen = project.shell("""
            from django.db import connection
            with transaction.atomic():
                first = double.enqueue(1)
            with transaction.atomic():
                second = double.enqueue(2)
                seen = [first.status(), second.status(), list(app.schedules), first.cancel()]
                seen += [app.control.purge("default"), app.control.replay(first.id), app.control.drop(all=True)]
                connection.cursor().execute("SELECT %s", [1])
                transaction.set_rollback(True)
            print(seen)
        """)

        assert (seen, proxy.accepted) == ("['ready', 'ready', [], 'requested', 2, 0, 0]", 1)
    assert [queue.ready for queue in postgres_world.open().queues()] == [1]


def test_each_promised_call_needs_no_other_connection_if_the_backend_supplies_the_address(project, postgres_world):
    postgres_world.open().queues()
    with Proxy(postgres_world.node.port) as proxy:
        use_postgres(project, postgres_world, postgres_world.node.port)
        project.append("finder/base.py", FINDER.format(port=proxy.port))
        project.configure("database.update(ENGINE='finder', NAME='unknown', USER='nobody')")
        project.env["FOUND_DATABASE"] = postgres_world.database

        seen = project.shell("""
            from dibs import Every, Limit
            control = app.control
            app.queue("export-*")
            printing = app.task(name="printing", limit=Limit("printer", running=1))(lambda: None)
            with transaction.atomic():
                seen = [[queue.name for queue in control.queues()]]
                connection.cursor().execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
                job = double.using(queue="export-1", delay=3600, tags={"order": "7"}).enqueue(1)
                seen += [{queue.name: queue.delayed for queue in control.queues()}, control.drop(queue="default")]
                seen += [job.status(), control.retry(job.id), control.cancel(tags={"order": "7"})]
                seen += [control.purge("export-1", "delayed"), control.purge("default"), control.paused_tasks()]
                transaction.set_rollback(True)
            with transaction.atomic():
                printing.enqueue()
                app.schedules.put("daily", Every(days=1), double.prepare(1))
                app.schedules.run("daily")
                seen += [app.schedules.get("daily").name, control.resume_limit("printer", key="a")]
                control.pause_task("printing")
                control.resume_task("printing")
                transaction.set_rollback(True)
            print(*seen)
        """)

        assert seen == "['default'] {'default': 0, 'export-1': 1} 0 delayed 1 1 1 0 [] daily 0"
        assert proxy.accepted == 1


@pytest.mark.postgres
def test_a_cancel_at_a_stricter_level_does_not_wait_for_the_full_pool(project, postgres_world):
    with PgBouncer(postgres_world.node.port, default_pool_size=1) as pooler:
        use_postgres(project, postgres_world, pooler.port)

        seen = project.shell("""
            from django.db import connection
            from dibs.brokers.postgres.shared_session import SharedSession
            job, lend = double.enqueue(1), SharedSession.lend
            with transaction.atomic():
                connection.cursor().execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                SharedSession.lend = None
                answer = job.cancel()
                SharedSession.lend = lend
            print(answer, job.status())
        """)

    assert seen == "requested cancelled"


def test_nothing_is_written_after_a_failed_statement_has_undone_the_transaction(project, postgres_world):
    use_postgres(project, postgres_world, postgres_world.node.port)

    seen = project.shell("""
        from contextlib import suppress
        from django.db import DataError, connection
        first, second = double.enqueue(1), double.enqueue(2)
        with transaction.atomic():
            first.cancel()
            with suppress(DataError):
                connection.cursor().execute("SELECT 1 / 0")
            second.cancel()
        print(first.status(), second.status())
    """)

    assert seen == "ready ready"


def test_a_request_reads_while_another_thread_waits_for_its_write_lock(project):
    project.configure('backend["OPTIONS"] = {"database": "default"}')
    project.manage("migrate", "--run-syncdb")

    seen = project.shell("""
        import sys, threading, time, traceback
        from shop.models import Order
        first, second = double.enqueue(1), double.enqueue(2)
        other = threading.Thread(target=first.cancel)

        def is_waiting():
            return "begin" in {frame.name for frame in traceback.extract_stack(sys._current_frames()[other.ident])}

        with transaction.atomic():
            Order.objects.create()
            other.start()
            while not is_waiting():
                time.sleep(0.01)
            seen = [second.status(), second.cancel(), list(app.schedules), other.is_alive()]
        other.join()
        print(seen, first.status(), second.status())
    """)

    assert seen == "['ready', 'requested', [], True] cancelled cancelled"


def test_a_request_that_holds_the_write_lock_does_not_wait_to_declare_a_queue(project):
    project.configure('backend["OPTIONS"] = {"database": "default"}')
    project.manage("migrate", "--run-syncdb")

    seen = project.shell("""
        import threading
        from dibs.brokers.sqlite.storage.store import Store
        from shop.models import Order
        job = double.enqueue(1)
        threading.Thread(target=lambda: threading.Event().wait(), daemon=True).start()
        app.queue("new")
        Store.write = None
        with transaction.atomic():
            Order.objects.create()
            print(job.status())
    """)

    assert seen == "ready"
