"""Steps on a job's page."""

from playwright.sync_api import expect

from dibs import step
from tests.dashboard.looking import eye
from tests.dashboard.scenes import IMAGE
from tests.dashboard.serving import served
from tests.support.streams import run


def test_the_page_lists_the_last_steps_with_their_times_unless_the_job_is_private(browser, scene):
    @step(name=IMAGE)
    def ask() -> str:
        return "answer"

    job = run(scene.app, lambda: len([ask() for _ in range(101)]))
    private = run(scene.app, lambda: ask() / 0, private=True)

    with served(scene.app) as dashboard, eye(browser) as tab:
        panel = tab.open(f"{dashboard.url}/job?id={job.id}").get_by_role("region", name="the last 100 of 101 saved")
        expect(panel.get_by_role("listitem")).to_have_count(100)
        expect(panel.get_by_role("listitem").first).to_contain_text(f"{IMAGE} took ")
        tab.check_modes()
        tab.check_access()
        expect(tab.open(f"{dashboard.url}/job?id={private.id}").locator("#steps-title")).to_have_count(0)
