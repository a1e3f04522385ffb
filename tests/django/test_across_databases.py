"""A job waits for every transaction that is open at its call, whatever the database and the settings."""

import pytest

from tests.django.conftest import use_postgres

OTHER = "DATABASES['other'] = {'ENGINE': 'django.db.backends.sqlite3', 'NAME': Path(__file__).with_name('other.db')}"
SHARED = "backend['OPTIONS'] = {'database': 'default'}"
PRELUDE = """
        import asyncio, itertools, threading, unittest
        from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
        from django.conf import settings
        from django.db import connections
        from dibs import UnknownJob, UnknownQueue
        raises = unittest.TestCase().assertRaisesRegex
        call_command("migrate", run_syncdb=True)
        app.queue("raw")
        def stored():
            return len(app.jobs(limit=1000).jobs)
"""
EACH_WAY = """
        ways = [
            lambda: double.enqueue(1),
            lambda: async_to_sync(double.aenqueue)(1),
            lambda: async_to_sync(sync_to_async(double.enqueue))(1),
            lambda: asyncio.run(double.aenqueue(1)),
            lambda: app.enqueue_many([double.prepare(1)]),
            lambda: async_to_sync(app.aenqueue_many)([double.prepare(1)]),
            lambda: double.enqueue(double.prepare(1).output),
            lambda: app.send("raw", "text"),
        ]
        if "billing" in settings.INSTALLED_APPS:
            from billing.tasks import echo
            ways += [lambda: echo.enqueue(1), lambda: async_to_sync(echo.aenqueue)(1)]
"""


@pytest.fixture
def run(project):
    project.configure(OTHER)
    return lambda code: project.shell(PRELUDE + code)


@pytest.mark.parametrize("settings", ["", "backend['OPTIONS'] = {'on_commit': 'default'}", SHARED, "postgres"])
def test_a_job_exists_only_if_all_open_transactions_commit(project, run, settings, request):
    if settings == "postgres":
        world = request.getfixturevalue("postgres_world")
        use_postgres(project, world, world.node.port)
    else:
        project.configure(settings)

    found = run(f"""
        {EACH_WAY}
        def nest(names, failing, enqueue):
            with transaction.atomic(using=names[0]):
                nest(names[1:], failing - 1, enqueue) if names[1:] else enqueue()
                transaction.set_rollback(failing == 0, using=names[0])
        wrong = []
        for names in ["default"], ["other"], ["default", "other"], ["other", "default"], ["default", "other"] * 2:
            for failing, (number, way) in itertools.product(range(-1, len(names)), enumerate(ways)):
                before = stored()
                nest(names, failing, way)
                if (stored() > before) != (failing < 0):
                    wrong.append((names, failing, number))
        print(wrong)
    """)

    assert found == "[]"


def test_a_job_is_stored_in_the_transaction_of_its_database_if_that_commits_last(project, run):
    project.configure(SHARED)

    found = run("""
        with transaction.atomic(), connection.cursor() as cursor:
            with transaction.atomic(using="other"):
                double.enqueue(1), app.send("raw", "text")
                app.enqueue_in(connection, [double.prepare(2)])
                print(*cursor.execute("SELECT count(*) FROM dibs_jobs").fetchone(), end=" ")
            print(*cursor.execute("SELECT count(*) FROM dibs_jobs").fetchone(), end=" ")
        with transaction.atomic(), transaction.atomic(using="other"):
            app.control.purge("default")
            last = double.enqueue(3)
        print(last.status())
    """)

    assert found.endswith("1 3 ready")


def test_on_commit_can_switch_the_wait_off(project, run):
    project.configure("backend['OPTIONS'] = {'on_commit': False}")

    found = run("""
        with transaction.atomic():
            print(double.enqueue(1).status())
    """)

    assert found == "ready"


def test_manual_savepoints_and_commits_count_too(run):
    found = run("""
        with transaction.atomic():
            double.enqueue(1)
            savepoint = connection.savepoint()
            double.enqueue(2)
            transaction.savepoint_rollback(savepoint)
        transaction.set_autocommit(False)
        for number, end in (3, transaction.rollback), (4, transaction.commit):
            with transaction.atomic():
                double.enqueue(number)
            assert stored() == 1
            end()
        print([int(done.result) for done in app.drain()])
    """)

    assert found == "[2, 8]"


def test_a_manual_transaction_needs_a_block_or_its_commit(run):
    found = run("""
        from dibs import UsageError
        transaction.set_autocommit(False)
        connection.cursor().execute("CREATE TABLE notes (number integer)")
        connection.cursor().execute("INSERT INTO notes VALUES (1)")
        with unittest.TestCase().assertRaisesRegex(UsageError, "Enqueue after the commit, or inside"):
            double.enqueue(1)
        with transaction.atomic():
            double.enqueue(2)
        transaction.commit()
        double.enqueue(3)
        print([int(done.result) for done in app.drain()])
    """)

    assert found == "[4, 6]"


def test_hooks_and_refusals_happen_at_the_call(run):
    found = run("""
        app.on_enqueue(lambda headers: headers.update(tenant=connection.tenant))
        with transaction.atomic():
            connection.tenant = "acme"
            job = double.enqueue(1)
            with raises(UnknownQueue, "missing"):
                double.using(queue="missing").enqueue(2)
            connection.tenant = "public"
        print(job.info().headers)
    """)

    assert found == "{'tenant': 'acme'}"


def test_a_job_of_a_job_waits_for_its_block(project, run):
    project.append(
        "shop/tasks.py",
        """
        @app.task
        def relay(number):
            with transaction.atomic(using="other"):
                double.enqueue(number)
                1 / number
        """,
    )
    run("        relay.enqueue(0), relay.enqueue(1)")

    project.manage("dibs", "worker", "-p", "1", "--burst")

    assert run("        print([app.job(job.id).result(0) for job in app.jobs(task=double.name).jobs])") == "[2]"


def test_waiting_inside_the_block_is_refused_and_the_advice_works(project, run, shared_world):
    options = {"url": shared_world.url, "namespace": getattr(shared_world, "namespace", "")}
    project.configure(f"backend['OPTIONS'] = {options}\nALLOWED_HOSTS = ['testserver']")
    project.configure("database['ATOMIC_REQUESTS'] = True")
    project.append(
        "mysite/urls.py",
        """
        from django.http import HttpResponse
        from django.urls import path
        from shop.tasks import double, transaction
        def view(request):
            return HttpResponse(double.enqueue(21).result())
        urlpatterns = [path("a", view), path("b", transaction.non_atomic_requests(lambda request: view(request)))]
        """,
    )
    project.worker()

    found = run("""
        from django.test import Client
        from dibs import Every
        app.schedules.put("daily", Every(days=1), double.prepare(1))
        with transaction.atomic(using="other"):
            for job in double.enqueue(1), app.job(app.send("raw", "text")), app.schedules.run("daily"):
                for wait in job.result, async_to_sync(job.aresult), lambda: asyncio.run(job.aresult()):
                    raises(UnknownJob, "after the atomic", wait)
        raises(UnknownJob, "non_atomic_requests", Client().get, "/a")
        print(Client().get("/b").text)
    """)

    assert found == "42"


def test_a_coroutine_finds_the_transaction_of_its_synchronous_thread_and_otherwise_does_not_need_that(run):
    found = run("""
        connections.close_all()
        async def main():
            is_free = threading.Event()
            busy = asyncio.ensure_future(sync_to_async(is_free.wait)())
            await asyncio.sleep(0)
            await double.aenqueue(1)
            is_free.set()
            await busy
            block = transaction.atomic()
            await sync_to_async(block.__enter__)()
            await double.aenqueue(2)
            await sync_to_async(lambda: asyncio.run(double.aenqueue(3)))()
            async with ThreadSensitiveContext():  # another request
                await double.aenqueue(4)
                await sync_to_async(lambda: asyncio.run(double.aenqueue(5)))()
            await sync_to_async(block.__exit__)(KeyError, None, None)
        asyncio.run(main())
        double.enqueue(6)
        print([int(done.result) // 2 for done in app.drain()], [each.connection for each in connections.all()])
    """)

    assert found == "[1, 4, 5, 6] [None, None]"
