"""The events of a real worker, with the SDK's default integrations and a transport that sends only when flushed."""

import json

import pytest

from tests.support.waiting import until

pytestmark = pytest.mark.sentry

SENTRY = """
import json, sentry_sdk
from dibs.sentry import instrument

class Waiting(sentry_sdk.Transport):
    events = []

    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) is not None:
            self.events.append([event["tags"]["dibs.job_id"], event["tags"]["dibs.task"]])

    def flush(self, timeout, callback=None):
        assert asyncio._get_running_loop() is None
        with open(HOME / "events", "a") as file:
            while self.events:
                print(json.dumps(self.events.pop(0)), file=file)

def init(**options):
    sentry_sdk.init(transport=Waiting(), release="test", auto_enabling_integrations=False, **options)

instrument(app)
"""
DEATHS = """
init()
SHARED = ValueError()

@task
def shared():
    raise SHARED

@task
async def ashared():
    raise SHARED

@task
def captured():
    try:
        raise ValueError
    except ValueError:
        sentry_sdk.capture_exception()
        raise

@task
async def buried():
    raise dibs.Bury("no")

@app.task(retries=0, timeout=0.05)
async def slow():
    await asyncio.Event().wait()

@task
def crash():
    os._exit(3)
"""


def events(project):
    file = project.folder / "events"
    return sorted(map(json.loads, file.read_text().splitlines())) if file.exists() else []


def test_each_death_is_one_event_although_the_next_job_kills_the_executor(project):
    project.write(SENTRY + DEATHS)
    names = ["shared", "shared", "captured", "ashared", "ashared", "buried", "slow", "crash"]
    expected = [[project.enqueue(name).id, f"jobs.{name}"] for name in names]
    expected.append([project.enqueue("shared", expires=1).id, "jobs.shared"])

    with project.worker():
        until(lambda: any(task == "jobs.crash" for _, task in events(project)))

    assert events(project) == expected


@pytest.mark.parametrize(
    ("setup", "cause"),
    [
        ("", "sentry_sdk.init was not called"),
        ("sentry_sdk.init(default_integrations=False, release='test')", "no DSN"),
        ("app.on_start(init)", None),
    ],
    ids=["no-init", "no-dsn", "start-hook"],
)
def test_a_worker_without_a_client_says_so_once(project, setup, cause):
    project.write(SENTRY + setup)

    log = project.burst("-p", "2", SENTRY_DSN="")

    warnings = [line for line in log.splitlines() if "WARNING" in line and "Sentry" in line]
    assert [cause in line for line in warnings] == ([True] if cause else [])


CAUGHT_BY_THE_SDK = """
import threading
from sentry_sdk.integrations.asyncio import enable_asyncio_integration

def keep(event, hint):
    with open(HOME / "contents", "a") as file:
        print(json.dumps(event, default=str), file=file)
    return event

@app.on_start
async def start():
    init(before_send=keep)
    enable_asyncio_integration()

def decline(card):
    sentry_sdk.set_tag("card", card)
    sentry_sdk.add_breadcrumb(message=card)
    raise ValueError(card)

async def adecline(card):
    decline(card)

@app.task(retries=0)
async def public(card):
    await asyncio.gather(adecline(card))

@app.task(retries=0, private=True)
async def gathered(card):
    await asyncio.gather(adecline(card))

@app.task(retries=0, private=True)
def threaded(card):
    threading.excepthook = lambda raised: None
    thread = threading.Thread(target=decline, args=[card])
    thread.start()
    thread.join()
    sentry_sdk.flush()
"""


def test_an_exception_that_the_sdk_catches_is_one_event_without_private_values(project):
    project.write(SENTRY + CAUGHT_BY_THE_SDK)
    cards = {"public": "shown-1", "gathered": "hidden-1", "threaded": "hidden-2"}
    jobs = {name: project.enqueue(name, card, is_private=name != "public") for name, card in cards.items()}

    project.burst()

    contents = (project.folder / "contents").read_text()
    assert events(project) == [[job.id, f"jobs.{name}"] for name, job in jobs.items()]
    assert "shown-1" in contents
    assert "hidden-" not in contents
