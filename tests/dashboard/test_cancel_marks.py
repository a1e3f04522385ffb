"""On RabbitMQ a cancelled job waits until a worker receives it. Every tool marks it, and none offers it again."""

import re
from contextlib import closing

import pytest

from dibs import Dibs
from tests.cli.conftest import Shell
from tests.dashboard.serving import client_of
from tests.support.dashboard_forms import submit
from tests.support.searching import add_tasks, send

pytestmark = pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)


@pytest.fixture
def app(world):
    with closing(add_tasks(Dibs(world.url, namespace=world.namespace))) as app:
        yield app


@pytest.fixture
def jobs(app):
    """The ids of two delayed jobs. The first has a cancel request."""
    ids = [send(app, "plain", 7, delay=3600) for _ in range(2)]
    app.control.cancel(ids[0])
    return ids


def test_the_list_marks_the_job_and_does_not_offer_it_again(app, jobs):
    with client_of(app) as client:
        page = client.get("/jobs")
        cancelled, other = (client.get("/job", params={"id": job_id}).text for job_id in jobs)

    assert page.text.count("cancel requested") == 1
    assert re.findall('name="job" value="(.*?)"', page.text) == [jobs[1]]
    assert ["This job will not run" in each for each in (cancelled, other)] == [True, False]
    assert ["Cancel…" in each for each in (cancelled, other)] == [False, True]


def test_the_commands_mark_the_job(app, jobs, world, tmp_path):
    shell = Shell(tmp_path)
    (tmp_path / "shop.py").write_text(
        f"from dibs import Dibs\napp = Dibs({world.url!r}, namespace={world.namespace!r})\n"
    )
    shell.env["DIBS_APP"] = "shop:app"

    for listed in (shell.ok("jobs").out, shell.on_screen("jobs", columns=80)):
        assert [line.split()[0] for line in listed.splitlines() if "cancel requested" in line] == [jobs[0]]
    assert re.search("cancel: +requested", shell.ok("job", jobs[0]).out)
    asked = shell.at_terminal("cancel", "--task", "plain", answer="n\n")
    assert "Cancel 1 job (1 delayed)" in asked.out + asked.err
    assert "requested 2:" in shell.ok("cancel", "--task", "plain", "--yes").out


def test_the_question_leaves_the_job_out(app, jobs):
    with client_of(app) as client:
        question = submit(client, client.get("/jobs"), do="cancel-all matching")
        answer = submit(client, question, sure=1)
        again = submit(client, answer, do="cancel-all matching")

    assert "Cancel 1 job (1 delayed)?" in question.text
    assert "Left out: 1 job whose cancel is already requested." in question.text
    assert "Cancel requested for 1." in answer.text
    assert "No job is left to cancel." in again.text
    assert app.control.cancel(task="plain") == len(jobs)
