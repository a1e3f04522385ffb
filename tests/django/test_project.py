"""What Django 5.2 and later versions share: the command, discovery, checks, transactions and test runs."""

import re

import pytest

import dibs
from tests.support.source_imports import MODULES, belongs_to, imports_of
from tests.support.waiting import TIMEOUT


def test_the_package_uses_only_the_public_api_with_named_exceptions():
    files = {name: path for name, path in MODULES.items() if belongs_to(name, "dibs.django")}
    imported = {found.imported for name, path in files.items() for found in imports_of(name, path)}
    source = "".join(path.read_text() for path in files.values())
    private = {name for name in dir(dibs.Dibs("memory://")) if name[0] == "_" and name[1] != "_"}

    ours = {name for name in imported - files.keys() if belongs_to(name, "dibs")}
    for_flows = {
        "dibs.flows.graph",
        "dibs.job",
        "dibs.model.codec",
    }  # a flow's members, and placeholders
    for_flows.add("dibs.model.headers")  # those that children do not inherit
    for_flows.add("dibs.model.body")  # the arguments of a result, unless they have placeholders
    for_flows.add("dibs.model.serialization.conversions")  # how to send a value that Django refuses
    for_systems = {"dibs.system.children", "dibs.system.forks", "dibs.system.parent_watch", "dibs.text.commands"}
    for_systems.add("dibs.system.thread_stacks")  # tells an interrupted query from a later one
    for_names = {"dibs.brokers.url", "dibs.model.names"}  # of brokers, and of queue families
    for_logins = {"dibs.brokers", "dibs.brokers.postgres.url_options", "dibs.client.connection", "dibs.model.url"}
    others = {"dibs", "dibs.dashboard", "dibs.current", "dibs.functions.decorators", "dibs.text.spelling"}
    others.add("dibs.worker.django_advice")  # where a line of manage.py belongs
    others |= {"dibs.execution.error_text", "dibs.model.tracebacks"}  # the cause of a `Retry`
    others |= {"dibs.app", "dibs.client.state"}  # the transactions, the login and `before_save`
    others |= {"dibs.client.django_blocks", "dibs.client.enqueuer", "dibs.model.message"}  # a write that waits
    others.add("dibs.functions.annotations")  # finds a `Secret`, which Django's `@task` cannot take
    others |= {"dibs.operations.schedules", "dibs.schedules.cron_syntax", "dibs.schedules.rules"}  # a `Cron`'s zone
    others.add("dibs.task")  # the alias `AnyTask`
    others.add("dibs.model.passwords")  # keeps them out of errors
    assert ours == {*others, *for_names, *for_flows, *for_systems, *for_logins}
    assert private.intersection(re.findall(r"(?:\.|def )(_\w+)", source)) == set()
    exempt = [line for line in source.splitlines() if "SLF001" in line]  # ruff refuses other objects' private members
    assert all("._has_priority" in line for line in exempt)


def test_a_worker_in_another_directory_finds_the_file_and_the_tasks(project):
    (project.elsewhere / "shop.py").write_text("raise SystemExit")
    project.append("mysite/tasks.py", "import celery_is_not_installed")
    project.append("mysite/other.py", "from mysite.settings import *\ndel TASKS")
    worker = project.worker("--settings", "mysite.other", "-v", "2", "--no-color")

    results = project.shell("""
        import io
        from shop.exports import export
        call_command("dibs", "enqueue", "--delay", "0", "double", "21", stdout=(out := io.StringIO()))
        print(app.job(out.getvalue().strip()).result(60), export.enqueue().result(60))
    """)
    worker.terminate()

    assert (results, worker.wait(TIMEOUT)) == ("42 exported", 0)
    assert "mysite.tasks cannot be imported" in project.log
    assert "task=shop.tasks.double" in project.log
    assert (project.directory / "dibs.db").exists()


def test_a_test_run_never_touches_the_real_queue(project):
    project.configure("database['TEST'] = {'NAME': 'test.db'}")
    project.append("shop/tasks.py", "double.enqueue(1)")

    assert "Ran 3 tests" in project.manage("test", "shop")
    assert not (project.directory / "dibs.db").exists()


def test_only_the_test_environment_switches_to_memory(project):
    assert (
        project.shell("""
        from django.core.mail.backends.locmem import EmailBackend
        from django.test.utils import setup_test_environment
        EmailBackend()
        double.enqueue(1)
        before = app.url[:6]
        setup_test_environment()
        double.enqueue(2)
        print(before, app.url[:6], len(app.drain()))
    """)
        == "sqlite memory 1"
    )


@pytest.mark.parametrize("options", [{"on_commit": True}, {"database": "default"}])
def test_only_the_jobs_of_a_committed_transaction_run(project, options):
    project.configure(f"backend['OPTIONS'] = {options}")

    results = project.shell("""
        from asgiref.sync import async_to_sync
        call_command("migrate", run_syncdb=True)
        with transaction.atomic():
            Order.objects.create()
            job = double.enqueue(1)
            with transaction.atomic():
                double.using(priority=9).enqueue(2)
                async_to_sync(double.aenqueue)(3)
                transaction.set_rollback(True)
        double.enqueue(4)
        print([int(done.result) for done in app.drain()], job.result(0))
    """)

    assert results == "[2, 8] 2"
    assert (project.directory / "dibs.db").exists() == ("on_commit" in options)


def test_wrong_settings_are_check_messages(project):
    wrong = {
        "Unknown scheme": {"OPTIONS": {"url": "redis://me:hunter2@localhost"}},
        "Unknown option 'retrys'": {"OPTIONS": {"retrys": 1}},
        "Unknown key 'URL'": {"URL": "memory://"},
        "retries='3'": {"OPTIONS": {"retries": "3"}},
        "'handover_timeout' must be": {"OPTIONS": {"handover_timeout": "3"}},
        "not in DATABASES": {"OPTIONS": {"on_commit": "yes"}},
        "Remove 'url'": {"OPTIONS": {"database": "default", "on_commit": True}},
        "OPTIONS must be": {"OPTIONS": []},
        "QUEUES must be": {"QUEUES": None},
        "wildcards": {"QUEUES": ["*"]},
        "dibs.W002": {"OPTIONS": {"database": "default", "namespace": "same"}},
        "dibs.W003": {"OPTIONS": {"database": "default", "namespace": "same"}},
    }
    project.configure(f"TASKS = {{str(n or 'default'): backend | e for n, e in enumerate({[*wrong.values()]})}}")
    project.append("mysite/tasks.py", "1 / 0")

    output = project.manage("check", code=1)

    assert [text for text in (*wrong, "mysite.tasks cannot be imported") if output.count(text) == 0] == []
    assert [text for text in ("Traceback", "hunter2") if text in output] == []


def test_a_tasks_module_with_an_app_of_its_own_gets_a_warning(project):
    project.append("mysite/tasks.py", "from dibs import Dibs\napp = Dibs()")

    assert re.findall(r"\(dibs.W004\) (\S+)", project.manage("check")) == ["mysite.tasks.app"]


def test_error_reports_hide_the_password(project):
    project.env["DIBS_URL"] = "amqp://me:swordfish%26'x@localhost/"
    project.configure("BROKER = 'amqp://me:hunter2 <b>&@localhost:wrong/'\nbackend['OPTIONS'] = {'url': BROKER}")

    found = project.shell("""
        import os, sys
        from dibs import BadURL, Dibs
        from django.conf import settings
        from django.test import RequestFactory
        from django.views.debug import ExceptionReporter
        try:
            Dibs(url := settings.BROKER)
        except BadURL:
            reporter = ExceptionReporter(RequestFactory().get("/", DIBS_URL=os.environ["DIBS_URL"]), *sys.exc_info())
        report = reporter.get_traceback_html() + reporter.get_traceback_text()
        print([word in report for word in ("me:***@localhost", "hunter" + "2", "sword" + "fish")])
    """)

    assert found == "[True, False, False]"


def test_the_dashboard_acts_on_another_backend_in_the_file_of_atomic_requests(project):
    project.configure("""
        INSTALLED_APPS += ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"]
        MIDDLEWARE = [
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ]
        ALLOWED_HOSTS = ["testserver"]
        database.update(ATOMIC_REQUESTS=True, OPTIONS={"transaction_mode": "IMMEDIATE"})
        TASKS["other"] = backend | {"OPTIONS": {"database": "default"}}
    """)
    project.append("mysite/urls.py", "from django.urls import include, path")
    project.append(
        "mysite/urls.py", "urlpatterns = [path('a/b/', include('dibs.django.urls'), {'backend': 'other'})]"
    )

    found = project.shell("""
        from dibs.django import get_app
        from django.contrib.auth.models import User
        from django.test import Client
        call_command("migrate")
        client = Client()
        login = client.get("/a/b/").url
        client.force_login(User.objects.create_superuser("ada"))
        (token,) = client.get("/a/b/queues").cookies.values()
        done = client.post("/a/b/act", f"do=pause+default&token={token.value}", "application/x-www-form-urlencoded")
        (record,) = get_app("other").control.audit()
        print(login, done["location"], [queue.is_paused for queue in get_app("other").control.queues()], end=" ")
        print(record.user, record.is_verified, record.origin)
    """)

    assert found == "/accounts/login/?next=/a/b/ /a/b/?did=pause&n=1 [True] ada True 127.0.0.1"


@pytest.mark.parametrize("runner", ["pytest", "unittest"])
def test_a_runner_that_does_not_know_django_never_touches_the_real_queue(project, runner):
    project.env = {"DJANGO_SETTINGS_MODULE": "mysite.settings", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    project.append(
        "test_plain.py",
        """
        import django, unittest
        django.setup()
        from shop.tasks import app, double
        double.enqueue(1)

        class Tests(unittest.TestCase):
            def test_drain(self):
                double.enqueue(2)
                assert len(app.drain()) == 2
        """,
    )

    assert project.start("-m", runner, "test_plain.py", cwd=project.directory).wait(4 * TIMEOUT) == 0
    assert not (project.directory / "dibs.db").exists()
