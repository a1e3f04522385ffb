"""Projects whose settings use dibs, or share `TASKS` with the package `django-tasks`."""

import pytest

OPTIONS = (
    "backend |= {'QUEUES': ['default'], 'OPTIONS': {'url': 'sqlite:///jobs.db', 'namespace': 'n', 'retries': 3}}"
)


def test_the_options_annotations_and_on_crash_are_defaults_of_the_tasks(project):
    project.configure("backend['OPTIONS'] = {'annotations': 'warn', 'on_crash': 'bury'}")

    assert project.shell("print(double.policy.annotations, double.policy.on_crash)") == "warn bury"


def test_the_option_keep_dead_reaches_the_app(project):
    project.configure("import datetime\nbackend['OPTIONS'] = {'keep_dead': datetime.timedelta(days=1)}")

    assert project.shell("from dibs.client.state import state_of; print(state_of(app).keep_dead)") == "86400.0"


def test_the_settings_can_add_hooks_before_the_options_exist(project):
    project.configure("""
        from django.conf import settings as lazy
        from dibs.django import app
        from dibs.sentry import instrument
        instrument(app)
        app.on_enqueue(lambda headers: headers.update(tenant="acme"))
        assert not lazy.configured
    """)
    project.configure(OPTIONS)

    found = project.shell("""
        double.enqueue(1)
        headers = []
        app.around(lambda job: headers.append(job.headers) or transaction.atomic())
        app.drain()
        print(app.url[-7:], app.namespace, double.policy.retries, "dibs.sentry.report" in app.tasks, headers)
    """)

    assert found == "jobs.db n 3 True [{'tenant': 'acme'}]"


@pytest.mark.parametrize(("order", "code"), [(1, 0), (-1, 1)])
def test_a_queue_in_the_settings_needs_the_options_before_it(project, order, code):
    project.configure("\n".join([OPTIONS, "from dibs.django import app\napp.queue('mail')"][::order]))

    assert project.manage("check", code=code).count("dibs.E003") == code


@pytest.mark.parametrize("change", ["", "if django.VERSION < (6,): del backend['BACKEND']"])
def test_dibs_works_beside_the_backport(project, change):
    project.configure(f"INSTALLED_APPS.append('django_tasks')\n{OPTIONS}\n{change}")
    project.append("shop/models.py", "import django_tasks\n@django_tasks.task()\ndef index(): print('indexed')")

    project.manage("check")
    found = project.shell("""
        import contextlib, io
        from shop.models import index
        with contextlib.redirect_stdout(out := io.StringIO()):
            index.enqueue()
            job = double.enqueue(1)
            app.drain()
        print(out.getvalue().count("indexed"), job.result(0), double.policy.retries)
    """)

    assert found == "1 2 3"
