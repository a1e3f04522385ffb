"""A `Cron` must name its zone unless the project's time is UTC."""

import pytest


def test_each_way_to_add_a_cron_needs_its_zone(project):
    found = project.shell("""
        import asyncio, itertools
        from django.conf import settings
        from django.test import override_settings
        from dibs import BadOption, Cron
        from dibs.django import task_options
        names = map(str, itertools.count())
        ways = [
            lambda rule: app.task(name=next(names), schedule=rule)(lambda: None),
            lambda rule: app.task(task_options(schedule=rule)(lambda: None), name=next(names)),
            lambda rule: app.schedules.declare(next(names), rule, double.prepare(1)),
            lambda rule: app.schedules.put(next(names), rule, double.prepare(1)),
            lambda rule: asyncio.run(app.schedules.aput(next(names), rule, double.prepare(1))),
        ]
        def count_refusals(rule):
            errors = []
            for way in ways:
                try:
                    way(rule)
                except BadOption as error:
                    errors.append(str(error))
            return sum('zone=settings.TIME_ZONE' in each and 'zone="UTC"' in each for each in errors)
        for zone in "Europe/London", "Etc/GMT+1", "UTC", "Etc/UTC", "GMT", "Zulu":
            with override_settings(TIME_ZONE=zone):
                print(count_refusals(Cron("0 3 * * *")), end=" ")
        named = Cron("0 3 * * *", zone="UTC"), Cron("0 3 * * *", zone=settings.TIME_ZONE)
        hourly = Cron("*/5 * * * *"), Cron("@hourly")
        print(*map(count_refusals, [*hourly, *named, next(iter(app.schedules)).rule]), named[0] == Cron("0 3 * * *"))
    """)

    assert found == "5 5 0 0 0 0 0 0 0 0 0 True"


@pytest.mark.parametrize("module", ["shop/tasks.py", "mysite/urls.py"])
def test_a_worker_refuses_such_a_cron_and_utc_keeps_the_stored_schedule(project, module):
    def stored():
        project.manage("dibs", "worker", "-p", "1", "--burst")
        return project.shell("print(app.broker.schedules.read()[0].definition)")

    project.append(module, "from dibs import Cron\nfrom dibs.django import app")
    project.append(module, "@app.task(schedule=Cron('@yearly'))\ndef clean(): ...")
    project.configure("TIME_ZONE = 'UTC'")
    before = stored()
    project.configure("del TIME_ZONE")

    refusal = project.manage("dibs", "worker", "-p", "1", "--burst", "--skip-checks", code=2)
    path = project.directory / module
    path.write_text(path.read_text().replace("'@yearly'", "'@yearly', zone='UTC'"))

    assert "TIME_ZONE is 'America/Chicago'" in refusal
    assert stored() == before
