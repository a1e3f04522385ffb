"""The page of a job in a flow."""

from playwright.sync_api import expect

from tests.conformance.flowing import Mill
from tests.dashboard.looking import check, eye
from tests.dashboard.scenes import ODD
from tests.dashboard.serving import client_of, served


def test_a_pending_job_that_stalls_leads_to_its_cause_and_replays_it(browser, scene):
    mill = Mill(scene.app)
    mill.broken.add(7)
    calls = [mill.number.using(id=f"{value} {ODD[:60]}").prepare(value) for value in range(25)]
    job = mill.total.enqueue([call.output for call in calls])

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/job?id={job.id}")
        inputs = page.get_by_role("region", name="Waits for")
        expect(inputs).to_contain_text("number: 25 enqueued")
        expect(inputs).to_contain_text("and 5 more")
        expect(page.get_by_role("region", name="Arguments")).to_contain_text("<output of 24 ")
        mill.drain("dead", job)
        expect(inputs.get_by_role("listitem").first).to_contain_text("dead")
        expect(page.locator("[data-key=cause]")).to_contain_text("7 is broken")
        check(tab)
        page.get_by_role("button", name="Replay the cause").click()
        expect(page.locator("#did")).to_have_text("1 replayed. This also revives 1 other job in a flow.")
        inputs.get_by_role("link").first.click()

        expect(page.get_by_role("region", name="Needed by").get_by_role("listitem")).to_contain_text(["pending"])


def test_a_dashboard_that_hides_arguments_still_shows_the_flow(scene):
    mill = Mill(scene.app)
    member = mill.number.prepare(123456)
    mill.total.enqueue([member.output])

    with client_of(scene.app, hide_arguments=True) as client:
        text = client.get("/job", params={"id": member.id}).text

    assert "Needed by" in text
    assert "123456" not in text
