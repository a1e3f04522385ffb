"""Tags in the dashboard: search, links and bulk actions."""

from contextlib import closing

import httpx
import pytest
from playwright.sync_api import expect

from dibs import Dibs
from dibs.model.headers import TAGS
from tests.dashboard.looking import eye
from tests.dashboard.scenes import IMAGE, OVERRIDE
from tests.dashboard.serving import served
from tests.support.dashboard_forms import token_of
from tests.support.searching import bury
from tests.support.waiting import until


def test_jobs_are_found_and_replayed_by_tag(browser, shared_world):
    with closing(Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))) as app:
        bury(app.broker)
        until(lambda: app.control.drop("private", queue="mail"))  # it would refuse an action by this tag
        until(lambda: [queue.dead for queue in app.control.queues("mail")] == [5])
        with served(app) as dashboard, eye(browser) as tab:
            page = tab.open(f"{dashboard.url}/queues")
            page.get_by_role("searchbox").fill("order=47*")
            page.get_by_role("searchbox").press("Enter")
            expect(page.locator("tbody .tag")).to_have_count(2)

            tab.open(f"{dashboard.url}/dead").get_by_role("link", name="order=4711").click()
            expect(page.get_by_label("Tags")).to_have_value("order=4711")
            page.get_by_label("Queue").select_option("mail")
            page.get_by_role("button", name="Filter").click()
            page.wait_for_url("**queue=mail**")
            page.get_by_role("button", name="Replay all matching…").click()
            expect(page.locator("h1")).to_have_text("Replay 1 dead letter of queue mail, with tags order=4711?")
            page.get_by_role("button", name="Replay", exact=True).click()

            expect(page.locator("#did")).to_have_text("1 replayed.")
        until(lambda: [job.id for job in app.jobs(status="ready").jobs] == ["a"])


def test_a_tag_stays_text_and_links_to_exactly_its_value(browser, scene):
    text = f"{IMAGE} b=%_&#+\x1b[2J\n{OVERRIDE}{'w' * 150}*"
    scene.send("mail", id="it", headers={TAGS: {"<a>": text, "empty": ""}, "note": IMAGE})
    scene.send("mail", headers={TAGS: {"<a>": f"{text} and more"}})

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/job?id=it")
        tab.check_modes()
        page.get_by_role("link", name=IMAGE).click()

        expect(page.locator("tbody .id")).to_have_text(["it"])
        tab.check_modes()
        tab.check_access()


@pytest.mark.parametrize("hidden", [False, True])
def test_private_jobs_and_hidden_arguments_reveal_no_tags_or_headers(scene, hidden):
    scene.send("other", id="it", headers={TAGS: {"name": "swordfish"}, "note": "swordfish"})
    bury(scene.broker)

    with (
        served(scene.app, hide_arguments=hidden) as dashboard,
        httpx.Client(base_url=dashboard.url, trust_env=False, timeout=60) as client,
    ):
        text = "".join(client.get(path).text for path in ("/jobs", "/dead", "/job?id=it", "/job?id=private"))
        search = client.get("/jobs?tags=order=47s*")

    assert ("swordfish" in text, "order=4711" in text, "s3cret" in text) == (not hidden, not hidden, False)
    assert ("cannot search by tag" if hidden else "No matching jobs") in search.text


@pytest.mark.parametrize("tags", ["", " ", "4711", "order=4711 order=4712"])
def test_an_empty_or_invalid_filter_drops_nothing(scene, tags):
    bury(scene.broker)

    with served(scene.app) as dashboard, httpx.Client(base_url=dashboard.url, trust_env=False, timeout=60) as client:
        form = {"do": "drop-all", "tags": tags, "sure": 1, "asked": 10**14, "count": 6}
        answer = client.post("/act", data=form | {"token": token_of(client.get("/dead").text)})

    assert (answer.status_code, len(scene.app.control.dead())) == (400, 6)


@pytest.mark.parametrize("path", ["jobs", "dead"])
def test_a_search_with_a_slip_gets_a_hint(scene, path):
    bury(scene.app.broker)

    with served(scene.app) as dashboard:
        page = httpx.get(f"{dashboard.url}/{path}", params={"tags": "ordr=5"}).text

    assert "Did you mean &#39;order&#39;?" in page
