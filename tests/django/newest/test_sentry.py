"""What Django's logs, its mails to the admins and Sentry get of dead tasks in a real worker."""

import json

import pytest

pytestmark = pytest.mark.sentry

SECRET = "4111-1111"
SETTINGS = """
    import json, logging, sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration

    class Recording(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            if (event := envelope.get_event()) is not None:
                with open("events", "a") as file:
                    print(json.dumps(event, default=str), file=file)

    # These are the defaults of version 2 and of version 3 that report the most.
    logs = LoggingIntegration(event_level=logging.ERROR)
    sentry_sdk.init(transport=Recording(), release="test", integrations=[logs], attach_stacktrace=True)
    DEBUG = False
    ADMINS = ["admin@example.com"]
    EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"
    LOGGING = {
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"stderr": {"class": "logging.StreamHandler"}},
        "root": {"handlers": ["stderr"]},
    }
"""
TASKS = """
    @task
    @task_options(private=True)
    def charge(card):
        raise Declined(card)

    @task
    @task_options(private=True)
    async def acharge(card):
        raise Declined(card)

    @task
    @task_options(private=True, timeout=0.2)
    async def slow_charge(card):
        try:
            await asyncio.Event().wait()
        finally:
            raise asyncio.CancelledError(card)
"""
PRIVATE = ["acharge", "charge", "slow_charge"]


@pytest.fixture
def run(project):
    """Return a function that enqueues, runs a worker, and returns its log and Sentry's events."""
    project.configure(SETTINGS)
    project.append("billing/tasks.py", TASKS)

    def run(code):
        project.shell(f"from billing.tasks import *\n{code}")
        log = project.manage("dibs", "worker", "--burst", "-p", "1")
        return log, (project.elsewhere / "events").read_text()

    return run


def test_each_dead_task_is_one_event_of_that_task(project, run):
    project.append("billing/tasks.py", "import dibs.django, dibs.sentry\ndibs.sentry.instrument(dibs.django.app)")

    log, events = run(
        "for each in decline, adecline, expire, overrun: each.enqueue()\n"
        f"for each in {', '.join(PRIVATE)}: each.enqueue({SECRET!r})\n"
        "throw.enqueue('bury')"
    )

    parsed = [json.loads(line) for line in events.splitlines()]
    tasks = [event["tags"]["dibs.task"].removeprefix("billing.tasks.") for event in parsed]
    assert sorted(tasks) == sorted(["adecline", "decline", "expire", "overrun", "throw", *PRIVATE])
    assert parsed[tasks.index("decline")]["exception"]["values"][0]["value"] == "no money"
    assert "path=billing.tasks.decline state=FAILED\nTraceback" in log
    assert SECRET not in events + log


def test_django_logs_no_values_of_a_private_task_even_if_a_receiver_fails(project, run):
    receiver = """
        @receiver(task_finished)
        def broken(task_result, **_):
            raise LookupError(task_result.args)
    """
    project.append("billing/tasks.py", receiver)

    log, events = run(f"for each in {', '.join(PRIVATE)}: each.enqueue({SECRET!r})")

    assert log.count("Subject: [Django] ERROR: Task id=") == len(PRIVATE)
    for name in PRIVATE:
        assert f"path=billing.tasks.{name} state=FAILED" in events
    assert "Error calling broken in Signal.send_robust() (LookupError)" in log
    assert SECRET not in events + log
