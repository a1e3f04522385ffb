"""An error that repeats buries the job that causes it, or fails the health checks."""

import re
import sqlite3
import threading
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.cli.main import main
from dibs.errors import AccessRefused, BrokerBusy
from dibs.system import sockets
from tests.cli.scraping import scraped
from tests.conftest import make_world
from tests.support.proxy import Proxy
from tests.support.waiting import until
from tests.support.workers import Worker

TASKS = """\
from pathlib import Path

from dibs import DeadJob, Dibs

app = Dibs()


@app.task
def echo(text: str) -> str:
    return text


@app.on_dead
def mourn(job: DeadJob) -> None:
    Path("mourned").write_text(job.id)
"""
HURRY = "from dibs.brokers import faults\nfaults.LASTS_AFTER, faults.OVER_AFTER = 1.0, 3.0\n"
#: Each refuses the result "poison".
POISON = {
    "sqlite": """CREATE TRIGGER picky BEFORE UPDATE ON dibs_jobs WHEN CAST(new.result AS TEXT) = '"poison"'
                 BEGIN SELECT RAISE(ABORT, 'picky'); END""",
    "postgres": """ALTER TABLE dibs.dibs_finished ADD CONSTRAINT picky CHECK (result <> '"poison"')""",
}
#: Each refuses every new job.
NO_JOBS = {
    "sqlite": "CREATE TRIGGER picky BEFORE INSERT ON dibs_jobs BEGIN SELECT RAISE(ABORT, 'picky'); END",
    "postgres": "ALTER TABLE dibs.dibs_states ADD CONSTRAINT picky CHECK (false) NOT VALID",
}


@pytest.fixture(autouse=True)
def hurried(shell):
    (shell.directory / "tasks.py").write_text(TASKS)
    (shell.directory / "site").mkdir()
    (shell.directory / "site" / "sitecustomize.py").write_text(HURRY)
    shell.env["PYTHONPATH"] = str(shell.directory / "site")


@pytest.fixture(params=["sqlite", "postgres"])
def database(request, shell):
    with closing(make_world(request.param, request)) as world:
        world.open().queues()
        shell.env["DIBS_URL"] = world.url
        yield world


@pytest.fixture
def server(postgres_world, shell):
    postgres_world.open().queues()
    shell.env["DIBS_URL"] = postgres_world.url
    return postgres_world


def change(world, statements):
    if world.name == "postgres":
        world.sql(statements[world.name])
    else:
        with closing(sqlite3.connect(world.path)) as connection:
            connection.execute(statements[world.name])


def enqueue(url, *texts):
    app = Dibs(url)

    @app.task(name="tasks.echo")
    def echo(text: str) -> str: ...

    with closing(app):
        app.enqueue_many(echo.using(id=text).prepare(text) for text in texts)


def findings(shell, *options):
    return {finding["name"]: finding for finding in shell.dibs("doctor", "--json", *options).json()["findings"]}


@pytest.mark.parametrize("options", [[], ["--burst"]], ids=["running", "burst"])
def test_a_job_whose_outcome_is_rejected_is_buried_and_the_others_go_on(shell, database, options):
    change(database, POISON)
    enqueue(database.url, "a", "b", "poison", "c", "d")
    arguments = "tasks:app", "-p", "1", "-c", "5", *options

    with Worker(*arguments, directory=shell.directory / "logs", env=shell.env, cwd=shell.directory) as worker:
        until(lambda: (shell.directory / "mourned").exists() and "job set aside" in worker.log, within=60)

    with closing(Dibs(database.url)) as app:
        assert [app.job(each).status() for each in "abcd"] == ["done"] * 4
        (letter,) = app.broker.dead("default", limit=9)
    assert (letter.id, letter.reason) == ("poison", "failed")
    assert "outcome could not be stored" in letter.error
    assert "picky" in letter.error


def test_a_missing_right_buries_no_job_and_fails_every_check_until_it_is_granted(shell, server):
    with scraped(shell) as scraper:
        server.sql("REVOKE INSERT ON dibs.dibs_finished FROM app")
        enqueue(server.url, "a")
        until(lambda: scraper.get("/healthz")[0] == 503, within=60)
        until(lambda: "keeps failing" in shell.dibs("status").err, within=60)

        ran = shell.dibs("status", "--check")
        assert (ran.code, "dibs_finished" in ran.err) == (1, True)
        assert scraper.get("/readyz") == (503, "the broker keeps failing; the worker's log has the cause\n")

        server.sql("GRANT INSERT ON dibs.dibs_finished TO app")
        until(lambda: shell.dibs("status", "--check").code == 0, within=60)
        assert scraper.get("/healthz") == (200, "ok\n")
        assert shell.ok("job", "a", "--json").json()["status"] == "done"


def test_a_worker_that_is_locked_out_is_reported_but_not_restarted(shell, server):
    with scraped(shell) as scraper, server.connect() as other, other.transaction():
        other.execute("LOCK dibs.dibs_finished IN SHARE MODE")
        enqueue(server.url, "a")
        until(lambda: "worker-failing" in findings(shell), within=60)

        assert (scraper.get("/healthz")[0], scraper.get("/readyz")[0]) == (200, 503)
        assert "job set aside" not in scraper.worker.log


def test_a_retry_that_rabbitmq_refuses_fails_every_check(shell, rabbit_node):
    (shell.directory / "tasks.py").write_text(TASKS.replace("return text", "raise ValueError(text)"))
    with rabbit_node.virtual_host({}) as url:
        shell.env["DIBS_URL"] = url
        enqueue(url, "a")
        host = url.rpartition("/")[2]
        rabbit_node.ctl("set_permissions", "-p", host, "guest", r"^(?!dibs\.delay\.\d).*", ".*", ".*")
        with scraped(shell) as scraper:
            until(lambda: scraper.get("/healthz")[0] == 503, within=60)
            until(lambda: "keeps failing" in shell.dibs("status", "default").err, within=60)

            assert shell.dibs("status", "--check", "default").code == 1


def test_a_worker_whose_login_stays_refused_is_unhealthy_but_not_in_an_outage(shell, server):
    with server.node.role("IN ROLE app") as user, Proxy(server.node.port) as proxy:
        url = server.url_for(user=user, port=proxy.port)
        with scraped(shell, "--url", url) as scraper:
            proxy.refuse()
            proxy.cut()
            until(lambda: "keeps failing" in scraper.get("/readyz")[1], within=60)
            assert scraper.get("/healthz")[0] == 200

            server.sql(f"ALTER ROLE {user.partition(':')[0]} PASSWORD 'rotated'")
            proxy.accept()
            until(lambda: scraper.get("/healthz")[0] == 503, within=60)
            assert re.search("ERROR +No connection.*refused the login", scraper.worker.log)


@pytest.mark.parametrize("scheme", ["postgresql", "amqp"])
def test_a_worker_logs_its_first_failed_attempt_to_connect(shell, closed_port, scheme):
    arguments = "tasks:app", "-p", "1", "--url", f"{scheme}://app@127.0.0.1:{closed_port}/shop"

    with Worker(*arguments, directory=shell.directory / "logs", env=shell.env, cwd=shell.directory) as worker:
        until(lambda: bool(worker.log), within=60)

        assert "No connection to" in worker.log


def test_the_checks_try_a_job_and_leave_none(shell, database):
    assert "Cannot store" not in shell.dibs("status").err
    assert shell.ok("jobs", "--json").out.count("dibs.trial") == 0

    change(database, NO_JOBS)

    ran = shell.dibs("status", "--check")
    assert (ran.code, "picky" in ran.err) == (1, True)
    assert "picky" in findings(shell)["cannot-store"]["why"]


def test_row_level_security_is_named_with_the_sql_that_disables_it(shell, server):
    for (table,) in server.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'dibs'"):
        server.sql(f"ALTER TABLE dibs.{table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")

    with pytest.raises(AccessRefused, match="disable it there"):
        enqueue(server.url, "a")
    assert shell.dibs("status", "--check").code == 1
    server.sql(findings(shell)["row-security"]["mend"].partition(": ")[2])

    enqueue(server.url, "a")
    assert "row-security" not in findings(shell)


def test_a_role_that_may_only_read_passes_the_check(shell, server):
    with server.node.role("IN ROLE pg_read_all_data") as user, scraped(shell):
        assert shell.dibs("status", "--check", "--url", server.url_for(user=user)).code == 0


def test_reading_commands_work_on_a_standby_or_name_it(shell, server):
    with scraped(shell), server.node.standby(is_synchronous=False) as standby:
        shell.env["DIBS_URL"] = standby.url(server.database)

        answers = {name: shell.dibs(name) for name in ("queues", "limits", "jobs", "schedules", "errors", "status")}
        workers = shell.dibs("workers")

    assert {name: ran.code for name, ran in answers.items()} == dict.fromkeys(answers, 0)
    assert "default" in answers["queues"].out
    assert "workers unknown" in answers["status"].out
    assert (workers.code, "is a standby" in workers.err) == (1, True)


def test_an_action_that_fails_halfway_does_not_say_that_nothing_was_stored(server):
    enqueue(server.url, "a")
    with closing(Dibs(server.url, handover_timeout=1)) as app, server.connect() as other, other.transaction():
        other.execute("LOCK dibs.dibs_states IN SHARE MODE")

        with pytest.raises(BrokerBusy, match="A part of the action may have been carried out") as caught:
            app.control.pause_task("tasks.echo")

    assert "nothing was stored" not in str(caught.value).lower()


def test_the_status_waits_for_a_system_that_refuses_connections_slowly(rabbit_node, monkeypatch, capsys):
    monkeypatch.setattr(sockets, "REFUSAL_DELAY", 60.0)
    with Proxy(rabbit_node.port) as proxy:
        proxy.refuse()
        opening = threading.Timer(2.0, proxy.accept)
        opening.start()

        code = main(["status", "default", "--url", proxy.url()])
        opening.join()

    assert code == 0, capsys.readouterr().err


def test_a_user_of_rabbitmq_that_may_only_read_gets_the_same_verdict(shell, rabbit_node):
    (shell.directory / "restricted.py").write_text(TASKS.replace("Dibs()", "Dibs(declare=False)"))
    with rabbit_node.virtual_host({}) as url:
        name = url.rpartition("/")[2]
        rabbit_node.ctl("add_user", name, "secret")
        rabbit_node.ctl("set_permissions", "-p", name, name, "^$", "^$", ".*")
        shell.env["DIBS_URL"] = url.replace("guest:guest", f"{name}:secret")
        checks = (
            ("status", "--check", "default"),
            ("status", "--check", "--app", "restricted:app"),
            ("doctor", "default"),
        )
        with scraped(shell, "--url", url):
            served = [shell.dibs(*check) for check in checks]
        enqueue(url, "a")

        assert [ran.code for ran in served] == [0, 0, 0], served
        until(lambda: [shell.dibs(*check).code for check in checks] == [9, 9, 9], within=60)
