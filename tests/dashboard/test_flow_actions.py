"""The dashboard says how many other jobs an action changes, and why a pending job waits or holds a key."""

import pytest

from dibs import Unique
from tests.conformance.flowing import Mill
from tests.dashboard.serving import client_of
from tests.support.dashboard_forms import press, text_of


@pytest.mark.parametrize(
    ("do", "clause"),
    [
        ("drop-all", "cancels 2 other jobs"),
        ("replay-all", "revives 2 other jobs"),
        ("cancel last", "cancels 2 other jobs"),
        ("purge default", "cancels 1 other job"),
    ],
)
def test_the_question_the_answer_and_the_audit_count_the_other_jobs(scene, do, clause):
    mill = Mill(scene.app)
    mill.broken.add(1)
    scene.app.queue("mail")
    job = mill.total.using(id="last", queue="mail").enqueue(
        [mill.total.prepare([mill.number.prepare(1).output]).output]
    )
    if do.endswith("-all"):
        mill.drain("dead", job)

    with client_of(scene.app) as client:
        question, answer = press(client, do)
        page = text_of(client.get(answer.headers["location"]))

    assert f"This also {clause}" in question
    assert f"This also {clause}" in page
    assert scene.app.control.audit()[0].details.endswith(clause)


def test_a_cancelled_job_says_that_it_waits_for_its_running_input(scene):
    mill = Mill(scene.app)
    part = mill.number.prepare(1)
    job = mill.total.enqueue([part.output])

    with mill.holding(part), client_of(scene.app) as client:
        job.cancel()

        assert "ends when its running inputs have stopped" in client.get("/job", params={"id": job.id}).text


def test_a_holder_that_has_fanned_out_is_shown_as_such(scene):
    mill = Mill(scene.app)

    @scene.app.task(name="sync", unique=Unique(covers_children=True))
    def sync():
        return mill.number.using(delay=3600).prepare(1).output

    mill.drain("pending", sync.enqueue())

    with client_of(scene.app) as client:
        assert "until its children have ended" in client.get("/job", params={"id": sync.enqueue().id}).text
        assert "(fanned out)" in client.get("/limits").text
