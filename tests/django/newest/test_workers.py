"""Django tasks in real workers."""

import re
import shlex

import pytest
from billing import reports, tasks
from django.tasks.exceptions import TaskResultDoesNotExist

from tests.support.waiting import TIMEOUT, until


def wait(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


@pytest.fixture
def app(configure, shared_world, project):
    options = {"url": shared_world.url, "namespace": getattr(shared_world, "namespace", "")}
    project.configure(f"backend['OPTIONS'] = {options}")
    return configure(**options)


def test_every_ending_has_a_result_and_one_signal(app, project):
    worker = project.worker("-c", "2")

    assert wait(reports.report.enqueue()).return_value == "reported"
    assert [wait(each).status for each in (tasks.meet.enqueue(), tasks.meet.enqueue())] == ["SUCCESSFUL"] * 2
    held = tasks.hold.enqueue()
    project.wait_for("holding")
    until(lambda: held.refresh() or (held.status, held.attempts) == ("RUNNING", 1))
    app.job(held.id).cancel()
    assert wait(held).status == "FAILED"
    crashed = wait(tasks.crash.enqueue())
    project.wait_for("finished crash FAILED ['JobFailed']")
    tasks.overrun.enqueue()
    project.wait_for("finished overrun FAILED")
    worker.terminate()

    assert (worker.wait(TIMEOUT), crashed.attempts, len(crashed.errors)) == (0, 3, 3)
    assert re.findall(r"crashing in attempt (\d)", project.log) == ["1", "2", "3"]
    assert re.findall(r"finished (\w+) [A-Z]", project.log) == ["report", "meet", "meet", "hold", "crash", "overrun"]


def test_a_schedule_in_a_tasks_package_runs(app, project):
    project.append("mysite/tasks/__init__.py", "")
    project.append(
        "mysite/tasks/periodic.py",
        """
        from django.tasks import task
        from dibs import Every
        from dibs.django import task_options

        @task(takes_context=True, priority=7)
        @task_options(schedule=Every(seconds=1))
        def tick(context):
            print(f"tick with priority {context.task_result.task.priority}")
        """,
    )

    project.worker()
    project.wait_for("finished tick SUCCESSFUL")

    assert "tick with priority 7" in project.log


def test_a_worker_runs_one_backend_and_any_queue_that_it_names(configure, project, caplog):
    project.configure("TASKS['other'] = backend | {'QUEUES': []}")
    configure(queues=[], url=f"sqlite:///{project.directory}/dibs.db")
    ours, other = (tasks.decline.using(backend=alias, queue_name="x").enqueue() for alias in ("default", "other"))

    log = project.manage(*caplog.messages[-1].partition("manage.py ")[2].split(), "--burst", "-p", "1")
    suggested = shlex.split(re.search(r"python (.* dibs job .*)", log)[1])

    assert (wait(other).backend, tasks.decline.get_result(ours.id).status) == ("other", "READY")
    assert project.start(*suggested).wait(TIMEOUT) == 0
    assert "no money" in project.log
    with pytest.raises(TaskResultDoesNotExist):
        tasks.decline.get_result(other.id)


def test_reload_watches_the_project(project):
    project.worker("--reload")

    project.append("shop/tasks.py", "print('new code')")

    until(lambda: project.log.count("worker ready") > 1)
    assert "new code" in project.log


def test_an_embedded_worker_sets_up_django(project):
    found = project.shell("""
        from billing.reports import report
        with app.worker():
            results = app.job(report.enqueue().id).result(60), double.enqueue(2).result(60)
        print(*results)
    """)

    assert found == "reported 4"


def test_a_broken_tasks_module_stops_the_worker_and_keeps_its_error(project):
    project.append("shop/tasks.py", "import missing_library")

    assert "shop.tasks cannot be imported." in project.manage("dibs", "worker", "-p", "1", code=2)
    assert project.manage("shell", "-c", "import shop.tasks", code=1).endswith("No module named 'missing_library'")


def test_a_job_whose_module_is_broken_fails_with_the_import_error(configure, project):
    configure(url=f"sqlite:///{project.directory}/dibs.db")
    project.append("billing/reports.py", "1 / 0")
    project.worker()

    results = [wait(reports.report.enqueue()) for _ in range(3)]

    until(lambda: project.log.count("finished report FAILED ['ZeroDivisionError']") == 3)
    assert {result.errors[0].exception_class for result in results} == {ZeroDivisionError}


def test_the_command_explains_itself(project):
    assert {"--backend", "worker", "doctor"} <= set(project.manage("dibs", "--help").split())
    assert project.manage("dibs", "status", "--backend=x", code=1).endswith("no backend 'x'; it has: default.")


def test_a_job_in_the_shared_file_survives_a_crash_right_after_the_commit(project):
    project.configure("backend['OPTIONS'] = {'database': 'default'}")
    project.shell("""
        import os
        from billing.tasks import echo
        with transaction.atomic():
            transaction.on_commit(lambda: os._exit(0))
            echo.enqueue(1).refresh()
    """)

    assert "finished echo SUCCESSFUL" in project.manage("dibs", "worker", "--burst", "-p", "1")


def test_a_worker_of_one_queue_reports_the_deaths_in_it(configure, project):
    project.configure("backend['QUEUES'] = ['default', 'mail']")
    configure(url=f"sqlite:///{project.directory}/dibs.db")
    tasks.expire.using(queue_name="mail").enqueue()

    project.worker("-q", "mail")
    project.wait_for("finished expire")

    assert "finished expire FAILED" in project.log


def test_a_star_adds_the_undeclared_queues_of_this_backend(configure, project):
    project.configure("backend['QUEUES'] = []\nTASKS['other'] = backend")
    app = configure(queues=[], url=f"sqlite:///{project.directory}/dibs.db")
    places = [("default", "default"), ("default", "x"), ("other", "x")]
    results = [tasks.echo.using(backend=alias, queue_name=queue).enqueue(1) for alias, queue in places]
    app.queue("plain")
    plain = app.job(app.send("plain", b""))

    project.manage("dibs", "worker", "-q", "*", "--burst", "-p", "1")

    assert [each.refresh() or each.status for each in results] == ["SUCCESSFUL", "SUCCESSFUL", "READY"]
    assert plain.status() == "ready"


@pytest.mark.parametrize("options", [{}, {"database": "default"}])
def test_a_star_takes_a_queue_with_a_dot_but_no_other_namespace(project, options):
    project.configure(f"""
        backend |= {{"QUEUES": [], "OPTIONS": {options}}}
        TASKS["other"] = backend | {{"OPTIONS": backend["OPTIONS"] | {{"namespace": "staging"}}}}
    """)
    project.shell("""
        from billing.tasks import echo
        for alias, queue in [("other", "default"), ("default", "mail.high")]:
            with transaction.atomic():
                echo.using(backend=alias, queue_name=queue).enqueue(1)
    """)

    log = project.manage("dibs", "worker", "-q", "*", "--burst", "-p", "1")

    assert "mail.high" in log
    assert "staging" not in log
    assert log.count("finished echo SUCCESSFUL") == 1


def test_task_enqueued_follows_each_stored_job_although_callbacks_fail(project):
    project.configure("backend['OPTIONS'] = {'on_commit': True}")

    found = project.shell("""
        from django.tasks.signals import task_enqueued
        from billing.tasks import throw
        seen = []
        task_enqueued.connect(lambda task_result, **_: seen.append(task_result.args) or 1 / 0, weak=False)
        divisors, send = [1, 0, 1], app.broker.send
        app.broker.send = lambda messages: 1 / divisors.pop(0) and send(messages)
        try:
            with transaction.atomic():
                for name in ("first", "refused", "last"):
                    throw.enqueue(name)
        except ZeroDivisionError:
            print(seen, len(app.jobs().jobs))
    """)

    assert found == "[['first'], ['last']] 2"
