"""Streams on a job's page."""

import httpx
import pytest
from playwright.sync_api import expect

from dibs import Stream
from tests.dashboard.looking import eye
from tests.dashboard.scenes import IMAGE, SCRIPT
from tests.dashboard.serving import served
from tests.support.streams import run, say, scripted

LINES = [f"line {number}\n" for number in range(200)]


def test_a_stream_grows_and_is_replaced_live_and_its_end_stays_in_view(browser, scene):
    job, run_next = scripted(scene.app, ["The sky ", "is green"], ["The sky ", SCRIPT], LINES)
    is_at_end = (
        "pre => Math.abs(pre.lastChild.getBoundingClientRect().bottom - pre.getBoundingClientRect().bottom) < 20"
    )

    with served(scene.app) as dashboard, eye(browser) as tab:
        text = tab.open(f"{dashboard.url}/job?id={job.id}").get_by_role("region", name="Stream words").locator("pre")
        tab.wait_live()
        for shown in ("The sky is green", f"The sky {SCRIPT}", "".join(LINES)):
            run_next()
            expect(text).to_have_text(shown)

        assert text.evaluate("pre => pre.scrollHeight > 2 * pre.clientHeight")
        assert text.evaluate(is_at_end)
        tab.check_modes()
        tab.check_access()


def test_each_stream_has_its_panel_and_a_command_shows_those_that_do_not_fit(browser, scene):
    streams = [Stream[dict[str, int]](f"{IMAGE} {number}") for number in range(22)]
    job = run(scene.app, lambda: [stream.write({"page": page}) for stream in streams for page in (1, 2)])

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/job?id={job.id}")

        assert page.locator("pre.stream").all_text_contents() == ['{"page":1}\n{"page":2}\n'] * 20
        expect(page.get_by_role("heading", name=f"Stream {IMAGE} 0 2 items")).to_be_visible()
        expect(page.locator("[data-key=whole-streams]")).to_contain_text(
            f"There are 2 more streams. To see all: dibs job {job.id} --follow"
        )
        tab.check_modes()


@pytest.mark.parametrize("is_private", [False, True], ids=["hidden arguments", "private"])
def test_private_jobs_and_hidden_arguments_reveal_no_stream(scene, is_private):
    job = run(scene.app, lambda: say("s3cret"))
    if is_private:
        scene.app._app_state.private_tasks.declare(job.task, is_private=True)

    with served(scene.app, hide_arguments=not is_private) as dashboard:
        text = httpx.get(f"{dashboard.url}/job?id={job.id}").text

    assert job.task in text
    assert "s3cret" not in text


def test_lost_items_are_named_and_the_rest_of_the_page_works(scene):
    job = run(scene.app, say, "a")
    with scene.broker._engine.session() as session, session.write():
        session.connection.execute("DELETE FROM dibs_journal WHERE start = 0")

    with served(scene.app) as dashboard:
        text = httpx.get(f"{dashboard.url}/job?id={job.id}").text

    assert f"Some items of the streams of job {job.id} are gone" in text
    assert "History" in text
