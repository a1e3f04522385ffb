"""With the option `database`, a request inside `atomic()` waits for no other connection."""

from tests.support.proxy import Proxy


def test_a_request_opens_no_connection_of_dibs_even_after_its_commit(project, postgres_world):
    postgres_world.open().queues()
    with Proxy(postgres_world.node.port) as proxy:
        project.configure(f"""
            database.update(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={proxy.port})
            database.update(NAME="{postgres_world.database}", USER="app")
            backend["OPTIONS"] = {{"database": "default"}}
        """)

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
    postgres_world.open().queues()
    with Proxy(postgres_world.node.port) as proxy:
        project.configure(f"""
            database.update(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={proxy.port})
            database.update(NAME="{postgres_world.database}", USER="app")
            backend["OPTIONS"] = {{"database": "default"}}
        """)

        seen = project.shell("""
            from django.db import connection
            with transaction.atomic():
                first = double.enqueue(1)
            with transaction.atomic():
                second = double.enqueue(2)
                seen = [first.status(), second.status(), list(app.schedules), first.cancel()]
                connection.cursor().execute("SELECT %s", [1])
                transaction.set_rollback(True)
            print(seen)
        """)

        assert (seen, proxy.accepted) == ("['ready', 'ready', [], 'requested']", 1)
    assert [queue.ready for queue in postgres_world.open().queues()] == [1]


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
        from dibs.brokers.sqlite.store import Store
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
