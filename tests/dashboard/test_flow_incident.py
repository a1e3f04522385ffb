"""A flow that has failed fits the screen, is called stalled on every page, and can be cancelled from its page."""

import pytest
from playwright.sync_api import expect

from tests.conformance.flowing import Mill
from tests.dashboard.looking import eye
from tests.dashboard.serving import client_of, served
from tests.support.dashboard_forms import press, text_of
from tests.support.flow_tables import prune, with_letter


@pytest.fixture
def mill(scene):
    mill = Mill(scene.app)
    mill.broken = {1}
    return mill


def test_six_steps_fit_a_laptop_and_a_phone_shows_them_from_top_to_bottom(browser, scene, mill):
    step = mill.number.prepare(1)
    beside = [mill.flaky.prepare(2).output, mill.tree.prepare(0).output]
    for _ in range(4):
        step = mill.number.prepare(step.output)
    job = mill.total.enqueue([step.output, *beside])

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/flow?id={job.id}")
        boxes, region = page.locator(".box:visible"), page.get_by_role("region", name="Boxes of jobs")
        for mode in ("light", "phone"):
            tab.switch(mode)
            expect(boxes).to_have_count(8)
            assert region.evaluate("each => each.scrollWidth - each.clientWidth") == 0
        tops = [box.bounding_box()["y"] for box in boxes.all()]

    assert tops == sorted(set(tops))


def test_a_stalled_job_is_called_so_and_has_no_percentage(scene, mill):
    middle = mill.total.prepare([mill.number.prepare(1).output])
    job = mill.total.enqueue([middle.output, mill.total.prepare([2]).output])
    mill.drain("dead", job)

    with client_of(scene.app) as client:
        page, jobs = client.get("/job", params={"id": job.id}), client.get("/jobs?status=dead&task=total")

    assert ('class="status dead"' in page.text + jobs.text, jobs.text.count('class="status stalled"')) == (False, 2)
    assert "1 stalled, 1 done" in text_of(page)
    assert 'class="progress"' not in page.text


def test_the_page_cancels_the_flow_after_a_question(scene, mill):
    job = mill.total.enqueue([mill.number.prepare(1).output])
    mill.drain("dead", job)

    with client_of(scene.app, read_only=True) as client:
        assert "Cancel flow" not in client.get("/flow", params={"id": job.id}).text
    with client_of(scene.app) as client:
        assert f'value="cancel-flow {job.id}"' in client.get("/flow", params={"id": job.id}).text
        question, answer = press(client, f"cancel-flow {job.id}")
        assert "Cancel requested for the flow" in client.get(answer.headers["location"]).text
        assert "Cancel flow" not in client.get("/flow", params={"id": job.id}).text

    assert "1 stalled" in question
    assert (job.status(), len(mill.letters())) == ("cancelled", 1)
    assert [(each.action, each.targets) for each in scene.app.control.audit()] == [("cancel", (job.id,))]


def test_a_dead_letter_leads_to_the_picture_of_its_finished_flow(scene, mill):
    letter, _ = with_letter(mill)
    prune(mill)

    with client_of(scene.app) as client:
        assert "Show the whole flow" in client.get("/job", params={"id": letter.id}).text
        assert "1 is broken" in client.get("/flow", params={"id": letter.id}).text
