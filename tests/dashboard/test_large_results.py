"""A large result on a job's page."""

from playwright.sync_api import expect

from tests.dashboard.looking import eye
from tests.dashboard.serving import served
from tests.support.streams import run


def test_the_page_has_the_size_of_a_large_result_and_the_command_that_prints_it(browser, scene):
    job = run(scene.app, lambda: "x" * 2_000_000, max_result_bytes=3_000_000)

    with served(scene.app) as dashboard, eye(browser) as tab:
        panel = tab.open(f"{dashboard.url}/job?id={job.id}").get_by_role("region", name="Result")
        expect(panel).to_contain_text("The result has 2,000,002 bytes, too many to show. `dibs result` prints it.")
