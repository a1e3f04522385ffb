"""An error in a form appears beside it, and the typed values stay."""

import pytest
from bs4 import BeautifulSoup
from playwright.sync_api import expect

from dibs.outcome import Dead
from tests.dashboard.looking import eye
from tests.dashboard.serving import client_of, served, visiting
from tests.support.dashboard_forms import submit


def parse(answer):
    return BeautifulSoup(answer.text, "html.parser")


@pytest.mark.parametrize(
    ("path", "typed", "status", "problem"),
    [
        ("/jobs", {"from": "lunch", "task": "shop.a", "tags": "a=1"}, 200, "lunch"),
        ("/jobs", {"tags": "4711", "task": "shop.a", "from": "3h", "status": "dead"}, 400, "NAME=VALUE"),
        ("/jobs", {"tags": "a=1\tb=2", "task": "shop.a"}, 400, "control character"),
        ("/dead", {"tags": "a=1 a=2", "task": "shop.a"}, 400, "given twice"),
        ("/errors", {"to": "lunch", "task": "shop.a"}, 200, "lunch"),
        ("/tasks", {"from": "lunch", "search": "shop"}, 200, "lunch"),
        ("/", {"from": "1h", "to": "lunch"}, 200, "lunch"),
    ],
)
def test_a_bad_filter_is_shown_below_its_form(scene, path, typed, status, problem):
    with client_of(scene.app) as client:
        answer = client.get(path, params=typed)

    form = parse(answer).select_one("form.filters")
    assert answer.status_code == status
    assert problem in form.find_next_sibling().text
    assert {field["name"]: field["value"] for field in form.select("input") if field["value"]} == typed


def test_a_bad_age_keeps_the_other_filters(scene):
    scene.send("mail")

    with client_of(scene.app) as client:
        answer = client.get("/dead?since=2h&queue=mail&reason=failed")

    assert answer.status_code == 400
    assert "2h" in parse(answer).select_one("form.filters + [role=alert]").text
    assert [each.text for each in parse(answer).select("option[selected]")] == ["mail", "failed"]


@pytest.mark.parametrize("do", ["replay-all", "pause-task shop.resize", "set-limit api", "set-rate api"])
def test_a_bad_number_is_asked_for_again(scene, do):
    scene.ran("mail", Dead("failed", "no"))

    with client_of(scene.app) as client:
        again = submit(client, submit(client, client.get("/queues"), do=do), sure=1, number="many")
        (field,) = parse(again).select("[name=number]")

        assert (again.status_code, field["value"], scene.app.control.audit()) == (400, "many", [])
        assert "many" in parse(again).select_one("form [role=alert]").text
        assert submit(client, again, sure=1, number="5").status_code == 200
    assert len(scene.app.control.audit()) == 1


@pytest.mark.parametrize(("path", "do"), [("/jobs", "cancel-all selected"), ("/dead", "replay")])
def test_an_empty_selection_is_reported_below_the_buttons(scene, path, do):
    scene.ran("mail", Dead("failed", "no"))

    with client_of(scene.app) as client:
        answer = submit(client, client.get(f"{path}?task=shop.resize"), do=do)

    assert answer.status_code == 400
    assert "is selected" in parse(answer).select_one(".bulk + [role=alert]").text
    assert parse(answer).select_one(".filters [name=task]")["value"] == "shop.resize"


def test_a_page_with_an_error_reports_no_outage(browser, scene):
    scene.send("mail")

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(dashboard.url + "/jobs?tags=4711", 400)
        expect(page.locator("#gone")).to_be_hidden()
        page.locator(".filters [name=tags]").fill("")
        page.get_by_role("button", name="Filter").click()
        tab.wait_live()
        page.get_by_role("button", name="Cancel selected").evaluate("one => { one.disabled = false; one.click() }")

        expect(page.get_by_text("No job is selected")).to_be_visible()
        tab.wait_live()
        assert page.url.startswith(dashboard.url + "/jobs")


def test_state_in_an_address_names_status(scene):
    with visiting(scene) as client:
        answers = [client.get(f"{path}?state=dead") for path in ("/jobs", "/flows", "/schedules")]

    assert [(answer.status_code, "use status=" in answer.text) for answer in answers] == [(400, True)] * 3
