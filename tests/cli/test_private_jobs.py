"""Private means one thing: for a job with the stored mark, and for one whose task a deployment has made private."""

import importlib.util
import re
from contextlib import closing, contextmanager
from types import SimpleNamespace

import httpx
import pika
import pytest

from dibs import Every, JobFailed, Prefix
from dibs.dashboard.pages import PAGES
from tests.dashboard.serving import served
from tests.support.waiting import until
from tests.support.workers import Worker

SECRET = "swordfish"
VAULT = """
import logging, os, pathlib, time
from dibs import Checkpoint, DeadJob, Dibs, Limit, Retry, Snooze, current_job

app = Dibs(os.environ["DIBS_URL"], namespace=os.environ["SPACE"])
options = {"private": os.environ["PRIVATE"] == "1", "tags": "word"}

@app.task(name="shout", retries=1, **options)
def shout(word: str, how: str = "return") -> str:
    logging.warning("a log line")
    current_job().progress(1, 2, word)
    if how == "raise":
        raise Retry(word, delay=0)
    if how == "retry":
        raise Retry(word, delay=3600)
    if how == "snooze":
        raise Snooze(3600, word)
    if how == "retry once" and current_job().attempt == 1:
        raise Retry(word, delay=0)
    return word

@app.task(name="fail", retries=0, **options)
def fail(word: str) -> None:
    current_job().progress(1, 2, word)
    raise ValueError(word + "swordfish")

@app.task(name="hold", limit=Limit("door", running=1).by("word"), **options)
def hold(word: str, *, last: Checkpoint[str] = Checkpoint("")) -> None:
    last.save(word)
    current_job().progress(1, 2, word)
    while not pathlib.Path("open").exists():
        time.sleep(0.02)

@app.task(name="report")
def report(word: str = "") -> str:
    return word

@app.on_dead(name="mourn", queue="unserved")
def mourn(job: DeadJob) -> None: ...
"""


@pytest.fixture
def deploy(shell, monkeypatch):
    """Return a context manager for the module, with or without `private=True`. The shell follows the latest."""
    (shell.directory / "vault.py").write_text(VAULT)

    @contextmanager
    def deploy(world, *, is_private):
        env = {"DIBS_URL": world.url, "SPACE": getattr(world, "namespace", ""), "PRIVATE": str(int(is_private))}
        shell.env |= env | {"DIBS_APP": "vault"}
        spec = importlib.util.spec_from_file_location("vault", shell.directory / "vault.py")
        module = importlib.util.module_from_spec(spec)
        with monkeypatch.context() as patch:
            for name, value in env.items():
                patch.setenv(name, value)
            exec(compile(VAULT, spec.origin, "exec", dont_inherit=True), vars(module))
        with closing(module.app):
            yield module

    return deploy


def start_worker(shell, *options):
    arguments = ("vault", "-q", "default", "-p", "1", *options)
    return Worker(*arguments, directory=shell.directory / "logs", env=shell.env, cwd=shell.directory)


def enqueue_all(vault, name):
    """Enqueue a job for each state, and return the handles."""
    word = SECRET + name
    shout = vault.shout.using(headers={"tenant": word})
    cause = vault.fail.prepare(word)
    return SimpleNamespace(
        done=shout.enqueue(word, "retry once"),
        dead=shout.enqueue(word, "raise"),
        retried=shout.enqueue(word, "retry"),
        snoozed=shout.enqueue(word, "snooze"),
        delayed=shout.using(delay=3600).enqueue(word),
        stalled=vault.report.using(after=[cause]).enqueue(),
        cause=vault.app.job(cause.id),
    )


def wait_for(jobs):
    until(lambda: [job.status() for job in (jobs.done, jobs.dead, jobs.stalled)] == ["done", "dead", "dead"])
    until(lambda: jobs.retried.info().attempt == 2 and jobs.snoozed.info().snoozes)


def leaks(texts):
    return {name: found for name, text in texts.items() if (found := re.findall(f"(?i).{{0,60}}{SECRET}.*", text))}


def run_commands(shell, ids, flow):
    lists = ["jobs", "dead", "dead list default", "errors", "workers", "limits", "schedules", "status", "doctor"]
    commands = [*lists, "flows", f"flows {flow}", "schedules show nightly", *(f"job {job_id}" for job_id in ids)]
    commands += [f"{command} --json" for command in commands] + ["top", "cancel --task shout"]
    ran = {command: shell.dibs(*command.split()) for command in commands}
    assert not [each.err for each in ran.values() if "usage" in each.err or "Traceback" in each.err]
    return {command: each.out + each.err for command, each in ran.items()}


def read_pages(app, ids, flow):
    paths = [path for path in PAGES if path not in {"/job", "/flow", "/schedule"}]
    paths += [f"/flow?id={flow}", "/schedule?name=nightly", *(f"/job?id={job_id}" for job_id in ids)]
    with served(app) as dashboard, httpx.Client(base_url=dashboard.url) as client:
        return {path: client.get(path).raise_for_status().text for path in paths}


@pytest.mark.parametrize("is_marked", [True, False])
def test_no_command_page_or_search_shows_a_private_job(shell, shared_world, deploy, is_marked):
    with deploy(shared_world, is_private=is_marked) as before:
        before.app.schedules.put("nightly", Every(hours=24), before.fail.prepare(SECRET))
        tick = before.app.schedules.run("nightly")
        old = enqueue_all(before, "old")
        with start_worker(shell):
            wait_for(old)
            until(lambda: tick.status() == "dead")
        new = enqueue_all(before, "new")
        holders = [before.hold.enqueue(SECRET) for _ in range(2)]
        ids = [job.id for job in (*vars(old).values(), new.dead, *holders)]

        with deploy(shared_world, is_private=True) as vault:
            app = vault.app
            assert not leaks({"limits": shell.ok("limits").out, "job": shell.ok("job", holders[1].id).out})
            with start_worker(shell, "-c", "2") as worker:
                wait_for(new)
                until(lambda: any(app.job(job.id).info().progress for job in holders))
                until(
                    lambda: any(job.progress for each in app.control.workers() for job in each.executors[0].running)
                )

                texts = run_commands(shell, ids, old.stalled.id) | read_pages(app, ids, old.stalled.id)
                running = app.jobs(status="running").jobs[0].id
                texts |= {"log": worker.log, "stack": shell.dibs("stack", running).err}
                texts |= {"jobs": repr(app.jobs()), "flow": repr(app.control.flow(old.stalled.id))}
                if is_marked:
                    texts |= {"no app": shell.ok("workers", "--json", DIBS_APP=None).out}
                note = app.job(running).info().progress.note

            assert not leaks(texts)
            assert note == SECRET
            assert "private" in texts["stack"]
            assert app.jobs(task="mourn").jobs[0].is_private
            assert_that_no_list_matches_a_tag(shell, app)
            assert_that_groups_lead_to_their_letters(shell, app, old.cause.id)
            assert SECRET in shell.ok("dead", "show", old.cause.id).out


def assert_that_no_list_matches_a_tag(shell, app):
    assert app.jobs(tags={"word": Prefix("")}).jobs == []
    assert (
        shell.ok("jobs", "--json", "word=*").json()["jobs"]
        == shell.ok("jobs", "--json", "how=*").json()["jobs"]
        == []
    )


def assert_that_groups_lead_to_their_letters(shell, app, job_id):
    group = app.job(job_id).info().error_group
    assert job_id in [letter.id for letter in app.control.dead(error=group)]
    assert group in [row["group"] for row in shell.ok("dead", "--json").json()]
    assert group in [each.id for each in app.control.errors().groups]


@pytest.mark.parametrize("runs", ["worker", "drain"])
def test_the_handle_of_an_unmarked_job_still_gets_its_result_and_its_error(shell, shared_world, deploy, runs):
    with deploy(shared_world, is_private=False) as before:
        done, dead = before.shout.enqueue(SECRET, "retry once"), before.fail.enqueue(SECRET)
        flow = before.report.enqueue(before.shout.prepare(SECRET).output)

    with deploy(shared_world, is_private=True) as vault:
        if runs == "drain":
            until(lambda: vault.app.drain() is not None and vault.app.job(flow.id).status() == "done")
        else:
            with start_worker(shell):
                until(lambda: {vault.app.job(job.id).status() for job in (done, dead, flow)} == {"done", "dead"})
        app = vault.app

        assert app.job(done.id).result(10) == app.job(flow.id).result(10) == SECRET
        assert (app.job(done.id).info().is_private, app.job(done.id).info().body) == (True, None)
        with pytest.raises(JobFailed, match=SECRET):
            app.job(dead.id).result(10)
        until(lambda: app.control.dead(dead.id))
        (letter,) = app.control.dead(dead.id)
        assert (letter.tags, letter.message.tags) == ({}, {"word": SECRET})
        assert SECRET in letter.error
        assert not leaks({"result": shell.dibs("result", dead.id).err})

    with deploy(shared_world, is_private=False) as rolled_back:
        assert rolled_back.app.job(done.id).info().log == []


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_a_job_from_another_language_is_hidden_and_keeps_its_result(shell, shared_world, deploy):
    with deploy(shared_world, is_private=True) as vault, start_worker(shell) as worker:
        worker.wait_ready()
        with pika.BlockingConnection(pika.URLParameters(shared_world.url)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for how in ("return", "raise"):
                properties = pika.BasicProperties(type="shout", message_id=how, content_type="application/json")
                body = f'{{"args": ["{SECRET}", "{how}"]}}'
                channel.basic_publish("", f"{shared_world.namespace}.default", body, properties, mandatory=True)
        until(lambda: len(vault.app.broker.ledger.endings(["return", "raise"])) == 2)

        assert vault.app.job("return").result(0) == SECRET
        for command in (("job", "return"), ("job", "raise"), ("jobs",), ("errors",), ("dead", "list", "default")):
            assert SECRET not in shell.ok(*command).out
        assert SECRET not in worker.log


@pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)
def test_a_private_task_leaves_the_broker_of_its_app_as_it_is(shared_world, deploy):
    with deploy(shared_world, is_private=True) as vault, deploy(shared_world, is_private=False) as unaware:
        assert vault.app.broker is vault.app.broker
        assert type(vault.app.broker) is type(unaware.app.broker)
