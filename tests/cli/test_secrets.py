"""`Secret` with real workers, commands and pages: its plain text is nowhere, and no change of keys loses a job."""

import json
import os
import re
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import httpx
import pytest

from dibs import Every, Secret
from dibs.dashboard.pages import PAGES
from tests.dashboard.serving import served
from tests.support.postgres_node import programs
from tests.support.secret_keys import NEW, NEW_ID, OLD, OLD_ID
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import ROOT, Worker

#: The second is an ordinary argument. Where the search finds it, it would find the first.
WORD, VISIBLE = "swordfish", "marlin"
VAULT = """
import json, os, pathlib
from dataclasses import dataclass
from dibs import Checkpoint, DeadJob, Dibs, Retry, Secret, current_job

app = Dibs(os.environ["DIBS_URL"], namespace=os.environ["SPACE"])

@dataclass
class Login:
    user: str
    password: Secret[str]

@app.task(name="echo", retries=0)
def echo(password: Secret[str]) -> Secret[str]:
    return Secret(password.value)

@app.task(name="upload")
def upload(data: bytes, password: Secret[str]) -> None: ...

@app.task(name="troubled", retries=1)
def troubled(login: Login, *, saved: Checkpoint[Secret[str] | None] = Checkpoint(None)) -> Secret[str]:
    if saved.value is None:
        saved.save(Secret(login.password.value))
        raise Retry(delay=0)
    if not pathlib.Path("crashed").exists():
        pathlib.Path("crashed").touch()
        os._exit(1)
    if not pathlib.Path("fixed").exists():
        raise ValueError(f"cannot log in with {login} and {saved.value}")
    return saved.value

@app.on_dead(name="mourn")
def mourn(job: DeadJob) -> None:
    print(job)

if os.environ.get("MONITORED"):
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
    from dibs import otel, sentry
    from tests.support.recording_sentry import init

    def record(event):
        with open("sentry.txt", "a") as file:
            print(event, file=file)

    provider, spans = TracerProvider(), open("spans.txt", "a")
    provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(out=spans)))
    app.on_stop(spans.close)
    otel.instrument(app, tracer_provider=provider)
    init(record)
    sentry.instrument(app)
"""


@pytest.fixture
def deploy(shell, monkeypatch):
    """Return a function that imports the app for a world. The shell has no key."""
    (shell.directory / "vault.py").write_text(VAULT)
    monkeypatch.syspath_prepend(shell.directory)
    apps = []

    def deploy(url, namespace=""):
        env = {"DIBS_URL": url, "SPACE": namespace}
        shell.env |= env | {"DIBS_APP": "vault"}
        module = {"__name__": __name__}
        with monkeypatch.context() as patch:
            for name, value in env.items():
                patch.setenv(name, value)
            exec(VAULT, module)
        apps.append(module["app"])
        return module["app"]

    Secret.use_keys([OLD])
    yield deploy
    Secret.use_keys(None)
    for app in apps:
        app.close()


def start_worker(shell, keys, *options, **env):
    env = shell.env | {"DIBS_SECRET_KEYS": keys, "PYTHONPATH": str(ROOT), **env}
    return Worker(
        "vault", "-p", "1", "-v", *options, directory=shell.directory / "logs", env=env, cwd=shell.directory
    )


def look_at(shell, app, job_id, flow):
    """Return the output of every command that shows jobs, and every page."""
    commands = ["jobs", "dead", "dead list default", "errors", "workers", "limits", "schedules", "status", "doctor"]
    commands += ["audit", "flows", f"flows {flow}", "schedules show nightly", f"job {job_id}", f"dead show {job_id}"]
    commands += [f"{command} --json" for command in commands] + ["top", f"result {job_id}"]
    ran = {command: shell.dibs(*command.split()) for command in commands}
    assert not [each.err for each in ran.values() if "usage" in each.err or "SecretError" in each.err]
    paths = [path for path in PAGES if path not in {"/job", "/flow", "/schedule"}]
    paths += [f"/flow?id={flow}", "/schedule?name=nightly", f"/job?id={job_id}"]
    with served(app) as dashboard, httpx.Client(base_url=dashboard.url) as client:
        pages = {path: client.get(path).raise_for_status().text for path in paths}
    return pages | {command: each.out + each.err for command, each in ran.items()}


def read_files(folder, since=0):
    """Return the content of the files that have changed since a time. A shared server has many older ones."""
    found = []
    for path in Path(folder).rglob("*"):
        with suppress(FileNotFoundError):  # a running server has replaced it
            if path.is_file() and path.stat().st_mtime >= since:
                found.append(path.read_bytes().decode("latin-1"))
    return "\n".join(found)


def read_store(world, request, since):
    if world.name == "sqlite":
        return {"files": read_files(world.path.parent)}
    if world.name == "postgres":
        dump = subprocess.run([programs() / "pg_dump", world.url], check=True, capture_output=True, text=True).stdout
        return {"dump": re.sub(r"\\\\x((?:[0-9a-f]{2})+)", lambda found: str(bytes.fromhex(found[1])), dump)}
    folder = request.getfixturevalue("rabbit_node")._directory
    return {"data": read_files(folder, since), "index": read_files(os.environ["XDG_CACHE_HOME"], since)}


def test_the_plain_text_is_nowhere(shell, shared_world, deploy, request):
    namespace, target = getattr(shared_world, "namespace", ""), f"sqlite:///{shell.directory}/target.db"
    word = f"{WORD}{os.getpid()}"  # other tests leave their words on a shared server
    app = deploy(shared_world.url, namespace)
    login = {"user": VISIBLE, "password": Secret(word)}
    app.schedules.put("nightly", Every(hours=24), app.tasks["echo"].prepare(Secret(word)))
    flow = app.tasks["echo"].enqueue(app.tasks["echo"].prepare(Secret(word)).output)
    job = app.tasks["troubled"].enqueue(login)
    with start_worker(shell, OLD, MONITORED="1"):
        assert flow.result(TIMEOUT).value == word
        until(lambda: job.status() == "dead" and "ValueError" in read_files(shell.directory / "logs"))
        Secret.use_keys(None)
        shown = look_at(shell, app, job.id, flow.id)

    stored = read_store(shared_world, request, since=(shell.directory / "vault.py").stat().st_mtime)
    shown["replay"] = shell.ok("dead", "replay", job.id).out
    shown["move"] = shell.ok("move", shared_world.url, target, "--yes").out
    (shell.directory / "fixed").touch()
    moved = deploy(target, namespace).job(job.id)
    with start_worker(shell, OLD, MONITORED="1"):
        result = moved.result(TIMEOUT)
    shown["result"] = shell.ok("result", job.id).out
    stored["sentry"] = (shell.directory / "sentry.txt").read_text()
    written = stored | shown | {"directory": read_files(shell.directory)}

    assert [name for name, text in written.items() if word in text or OLD[:-1] in text] == []
    assert [name for name, text in stored.items() if VISIBLE not in text] == []
    assert (shell.directory / "crashed").exists()
    assert "ValueError" in (shell.directory / "spans.txt").read_text()
    for name in ("jobs", "dead list default", "schedules show nightly", f"job {job.id}", f"dead show {job.id}"):
        assert ("<secret, key " in shown[name], "gAAAAA" in shown[name]) == (True, False), shown[name]
    for name in ("/jobs", "/schedule?name=nightly", f"/job?id={job.id}"):
        assert (f"&lt;secret, key {OLD_ID}&gt;" in shown[name], "gAAAAA" in shown[name]) == (True, False), name
    assert login["password"].token in shown[f"job {job.id} --json"]
    assert json.loads(shown["result"]) == {"dibs-secret": result.token}
    Secret.use_keys([OLD])
    assert result.value == word


def test_keys_rotate_while_jobs_wait_and_a_missing_one_loses_no_job(shell, shared_world, deploy):
    app = deploy(shared_world.url, getattr(shared_world, "namespace", ""))
    old = app.tasks["echo"].enqueue(Secret("old"))
    Secret.use_keys([NEW, OLD])
    new = app.tasks["echo"].enqueue(Secret("new"))
    with start_worker(shell, NEW):
        assert new.result(TIMEOUT).value == "new"
        until(app.control.dead)
    assert f"SecretError: A secret needs the key {OLD_ID}" in app.control.dead()[0].error

    shell.ok("dead", "replay", old.id)

    with start_worker(shell, f"{NEW}, {OLD}"):
        until(lambda: old.status() == "done")
    assert (old.result(TIMEOUT).value, repr(old.result(TIMEOUT))) == ("old", f"<secret, key {NEW_ID}>")


@pytest.mark.parametrize("options", [[], ["--preload"]])
def test_a_worker_needs_a_valid_key_after_its_start_hooks(shell, deploy, options):
    job = deploy(f"sqlite:///{shell.directory}/queue.db").tasks["echo"].enqueue(Secret(WORD))
    command = ["worker", "vault", "--burst", "-p", "1", *options]

    missing, invalid = shell.dibs(*command), shell.dibs(*command, DIBS_SECRET_KEYS=OLD[:-3])

    assert 0 not in (missing.code, invalid.code)
    assert "Task echo has a Secret. There is no key for secrets. Set DIBS_SECRET_KEYS" in missing.err
    assert "Key 1 of DIBS_SECRET_KEYS is invalid" in invalid.err
    assert OLD[:20] not in invalid.err
    assert job.status() == "ready"
    (shell.directory / "vault.py").write_text(f"{VAULT}\napp.on_start(lambda: Secret.use_keys([{OLD!r}]))")
    shell.ok(*command)
    assert job.result(0).value == WORD


def test_a_broken_task_that_a_start_hook_registers_does_not_stop_the_worker(shell, deploy):
    job = deploy(f"sqlite:///{shell.directory}/queue.db").tasks["echo"].enqueue(Secret(WORD))
    late = "def late(row: 'Undefined'): ...\napp.on_start(lambda: app.task(late) and None)\n"
    code = "from dibs import Dibs, Secret\napp = Dibs()\napp.task(name='echo')(lambda password: 1)\n"
    (shell.directory / "vault.py").write_text(code + late)

    shell.ok("worker", "vault", "--burst", "-p", "1")

    assert job.status() == "done"


def test_a_command_enqueues_a_token_and_no_search_matches_it(shell, deploy):
    deploy(f"sqlite:///{shell.directory}/queue.db")
    token = Secret(WORD).token

    refusal = shell.refused("enqueue", "vault:app.echo", json.dumps(WORD), DIBS_SECRET_KEYS=OLD)
    job_id = shell.ok("enqueue", "vault:app.echo", json.dumps({"dibs-secret": token}), DIBS_SECRET_KEYS=OLD).out

    assert "got a plain value" in refusal
    assert job_id.strip() in shell.ok("jobs", "--json").out
    for pattern in (WORD, "*", '{"dibs-secret*'):
        assert job_id.strip() not in shell.ok("jobs", f"password={pattern}", "--json").out


def test_the_command_takes_bytes_beside_a_secret(shell, deploy):
    with closing(deploy(f"sqlite:///{shell.directory}/queue.db")):
        secret = json.dumps({"dibs-secret": Secret(WORD).token})

    job_id = shell.ok("enqueue", "vault:app.upload", '"aGk="', secret, DIBS_SECRET_KEYS=OLD).out.strip()
    refusal = shell.refused("enqueue", "vault:app.upload", '"aGk="', json.dumps(WORD), DIBS_SECRET_KEYS=OLD)

    assert '"aGk="' in shell.ok("job", job_id).out
    assert ("got a plain value" in refusal, WORD in refusal) == (True, False)


def test_the_doctor_prints_the_ids_of_the_keys(shell, deploy):
    with closing(deploy(f"sqlite:///{shell.directory}/queue.db")) as app:
        app.tasks["echo"].using(delay=60).enqueue(Secret(WORD))
    keys = {"DIBS_SECRET_KEYS": f"{NEW},{OLD}"}

    assert f"secret keys: {NEW_ID} (encrypts), {OLD_ID}\n" in shell.dibs("doctor", **keys).out
    assert shell.dibs("doctor", "--json", **keys).json()["secret_keys"] == [NEW_ID, OLD_ID]
    assert "secret keys: none in this process\n" in shell.dibs("doctor").out
    assert "secret" not in shell.dibs("doctor", DIBS_APP="tasks").out.partition("\n")[2]
