"""A Django project enqueues inside `atomic()` from 16 clients at once, in each web server and on each broker.

In the nightly run every server gets one broker. `make test-thorough` tries the other pairs.
"""

import http.client
import itertools
import random
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from tests.conftest import make_world
from tests.django.conftest import Project
from tests.support.pgbouncer import PgBouncer
from tests.support.waiting import TIMEOUT, until

pytestmark = pytest.mark.sweep

SEED = 3
CLIENTS, REQUESTS = 16, 48
GUNICORN = "-m gunicorn --bind fd://{fd} --timeout 120"
UWSGI = "-m mysite.uwsgi --http-socket fd://{fd} --die-on-term --worker-reload-mercy 20"
#: uWSGI and `--preload` import the project and then fork. uWSGI runs none of Python's fork hooks.
SERVERS = {
    "sync": f"{GUNICORN} --workers 4 mysite.hosted:wsgi",
    "threads": f"{GUNICORN} --threads 16 mysite.hosted:wsgi",
    "gevent": f"{GUNICORN} --worker-class gevent mysite.hosted:wsgi",
    "preload": f"{GUNICORN} --workers 4 --preload mysite.early:wsgi",
    "uwsgi": f"{UWSGI} --master --processes 4 --module mysite.early:wsgi",
    "uvicorn": "-m uvicorn --fd {fd} --lifespan off mysite.hosted:asgi",
}
BROKERS = ["pgbouncer", "postgres", "sqlite", "rabbitmq"]

FILES = {
    "mysite/uwsgi.py": "import sys, pyuwsgi; pyuwsgi.run(sys.argv[1:])",
    "mysite/hosted.py": """
        from django.core.asgi import get_asgi_application
        from django.core.wsgi import get_wsgi_application
        from django.db import connection
        from dibs.brokers.postgres.database import Database

        wsgi, asgi = get_wsgi_application(), get_asgi_application()

        def connect_outside_transactions(*args, connect=Database.connect, **options):
            assert not connection.in_atomic_block, "the request waits for a second connection"
            return connect(*args, **options)

        Database.connect = connect_outside_transactions
    """,
    "mysite/early.py": """
        import sys, threading
        from dibs import Every
        from mysite.hosted import wsgi
        from shop.tasks import app, double

        app.schedules.put("daily", Every(days=1), double.prepare(1))
        double.enqueue(1)
        assert "uwsgi" not in sys.modules or threading.active_count() == 1, "a worker can inherit a locked GIL"
    """,
    "shop/tasks.py": """
        @app.task
        def ship(number: int) -> None:
            with open("../shipped", "a") as file:
                file.write(f"{number} {Order.objects.filter(id=number).exists()}\\n")
    """,
    "mysite/urls.py": """
        from django.db import connection, transaction
        from django.http import HttpResponse
        from django.urls import path
        from shop.models import Order
        from shop.tasks import app, ship

        def order(request, number):
            with transaction.atomic():
                Order.objects.create(id=number)
                if connection.vendor == "postgresql":  # meanwhile other requests take the rest of the pool
                    connection.cursor().execute("SELECT pg_sleep(0.05)")
                job = ship.enqueue(number)
                transaction.set_rollback(number % 4 == 0)
            if number % 4 and app.config.is_shared:
                assert job.info().id == job.id
            return HttpResponse(job.id)

        urlpatterns = [path("<int:number>", order)]
    """,
}


def marked_pairs():
    brokers = [*BROKERS, "pgbouncer", "pgbouncer"]
    random.Random(SEED).shuffle(brokers)
    nightly = {*zip(SERVERS, brokers, strict=True), ("uwsgi", "rabbitmq")}  # that broker has threads
    for pair in itertools.product(SERVERS, BROKERS):
        marks = [pytest.mark.postgres] * ("pgbouncer" in pair) + [pytest.mark.thorough] * (pair not in nightly)
        yield pytest.param(*pair, marks=marks)


@pytest.fixture
def site(request, broker, tmp_path):
    with ExitStack() as stack:
        world = stack.enter_context(closing(make_world("postgres" if broker == "pgbouncer" else broker, request)))
        database = {"OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": TIMEOUT}}
        options = {"database": "default"}
        if broker == "rabbitmq":
            options = {"url": world.url, "namespace": world.namespace, "on_commit": True}
        elif broker != "sqlite":
            port = world.node.port
            if broker == "pgbouncer":
                port = stack.enter_context(PgBouncer(port, default_pool_size=4)).port
            database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": port}
            database |= {"NAME": world.database, "USER": "app"}
        site = stack.enter_context(Project(tmp_path))
        site.env = {"DJANGO_SETTINGS_MODULE": "mysite.settings"}
        site.configure(f"database.update({database})\nbackend['OPTIONS'] = {options}\nALLOWED_HOSTS = ['*']")
        site.configure("import logging\nlogging.basicConfig()")
        for name, code in FILES.items():
            site.append(name, code)
        site.manage("migrate", "--run-syncdb")
        yield site


def get(port, number):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request("GET", f"/{number}")
        response = connection.getresponse()
        return response.status, response.read()


@pytest.mark.parametrize(("server", "broker"), list(marked_pairs()))
def test_no_request_fails_and_each_committed_job_runs_once(site, server, tmp_path):
    numbers, shipped = range(1, REQUESTS + 1), tmp_path / "shipped"
    expected = sorted(f"{number} True" for number in numbers if number % 4)
    shipped.touch()
    worker = site.worker()

    with socket.create_server(("127.0.0.1", 0)) as listener:  # if the server exits, no client is left waiting
        site.start(
            *SERVERS[server].format(fd=listener.fileno()).split(), cwd=site.directory, pass_fds=[listener.fileno()]
        )
        port = listener.getsockname()[1]
    with ThreadPoolExecutor(CLIENTS) as clients:
        answers = list(clients.map(get, itertools.repeat(port), numbers))

    assert [status for status, _ in answers] == [200] * REQUESTS
    assert len({job_id for _, job_id in answers}) == REQUESTS
    until(lambda: set(expected) <= set(shipped.read_text().splitlines()))
    worker.terminate()
    assert worker.wait(TIMEOUT) == 0
    site.manage("dibs", "worker", "-p", "1", "--burst")
    assert sorted(shipped.read_text().splitlines()) == expected
