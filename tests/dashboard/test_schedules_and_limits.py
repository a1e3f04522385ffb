"""The pages and metrics of schedules and limits."""

import re
from contextlib import closing

import pytest
from playwright.sync_api import expect

from dibs import Limit
from dibs.model.message import now_ms
from tests.conformance.gated import Shop, work
from tests.dashboard.looking import check, eye
from tests.dashboard.scenes import IMAGE, ODD
from tests.dashboard.serving import client_of, scrape, served
from tests.support.dashboard_forms import token_of
from tests.support.limited_jobs import block
from tests.support.stored_schedules import PAST, TICKS, record, store, store_each_status
from tests.support.waiting import until
from tests.support.worlds import open_app


def test_a_schedule_is_paused_run_and_removed(browser, scene):
    store_each_status(scene.app)
    store(scene.app, record(ODD, ticks=TICKS, job_error=ODD))

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/schedules")
        check(tab)
        page.get_by_role("button", name="Pause daily").click()
        expect(page.get_by_role("button", name="Resume daily")).to_be_focused()
        page.keyboard.press("Enter")
        expect(page.locator("[data-key=daily]")).to_contain_text("Fri 2100-01-01 03:00:00 CET")

        page.get_by_role("link", name=IMAGE).click()
        ticks = page.get_by_role("region", name="Last ticks").get_by_role("listitem")
        expect(ticks).to_contain_text(["skipped", "done", "done", "dead", "missed"])
        check(tab)
        page.get_by_role("button", name="Run").click()
        page.get_by_role("button", name="Run now").click()
        expect(ticks.first).to_contain_text("waiting")
        page.get_by_role("button", name="Remove…").click()
        page.get_by_role("button", name="Remove", exact=True).click()

        expect(page.locator("#did")).to_have_text("Schedule removed.")
    assert (ODD in scene.app.schedules, len(scene.app.jobs().jobs)) == (False, 1)


def test_a_waiting_job_leads_to_its_limit_which_can_be_raised_and_reset(browser, scene):
    with closing(Shop(scene.app)) as shop, served(scene.app) as dashboard, eye(browser) as tab:
        task = scene.app.task(name="odd", limit=Limit(ODD, running=1).by("key"))(work)
        holder, waiter = block(shop, task, ODD)

        page = tab.open(f"{dashboard.url}/job?id={waiter.id}")
        links = page.get_by_role("region", name="Waits for").get_by_role("link")
        expect(links.last).to_have_attribute("href", f"/job?id={holder.id}")
        check(tab)
        links.first.click()
        page.get_by_role("button", name=f"Change {IMAGE}").click()
        page.get_by_label("Jobs at a time").fill("2")
        page.keyboard.press("Enter")
        expect(page.locator("#did")).to_have_text("Limit set to 2.")
        shop.start(waiter)
        expect(page.locator("[data-name=Running]")).to_have_text("2")
        check(tab)
        page.get_by_role("button", name="Reset").click()

        expect(page.locator("#did")).to_contain_text("Limit reset")
    assert scene.broker.gate.overrides() == {}


@pytest.mark.parametrize("restricted", [False, True])
def test_a_restricted_dashboard_has_no_buttons_keys_or_arguments(browser, scene, restricted):
    store_each_status(scene.app)
    options = {"read_only": restricted, "hide_arguments": restricted}

    with closing(Shop(scene.app)) as shop, served(scene.app, **options) as dashboard, eye(browser) as tab:
        _, waiter = block(shop, shop.limited, "swordfish")
        for path in ("/limits", f"/job?id={waiter.id}", "/schedule?name=daily", "/schedules"):
            page = tab.open(dashboard.url + path)

            assert (page.locator("button[name=do]").count() == 0) == restricted
            assert ("swordfish" in page.content()) == (not restricted and path != "/schedules")


def test_invalid_forms_and_a_read_only_dashboard_change_nothing(scene):
    store_each_status(scene.app)

    with client_of(scene.app) as client, client_of(scene.app, read_only=True) as reader:
        form = {"token": token_of(client.get("/limits").text), "sure": 1}
        for do, number in (("set-limit api", 0), ("set-limit api", "x"), ("set-limit", 2), ("run-schedule no", 1)):
            assert client.post("/act", data=form | {"do": do, "number": number}).status_code == 400
        assert "read-only" in reader.post("/act", data=form | {"do": "remove-schedule daily"}).text
        assert "No such schedule" in client.get("/schedule?name=no").text
        assert "This task is private" in client.get("/schedule?name=held").text

    assert (scene.broker.gate.overrides(), "daily" in scene.app.schedules) == ({}, True)


def test_ten_thousand_schedules_are_paged_searched_and_filtered(scene):
    def names(query):
        return re.findall(r'<tr data-key="(.*?)"', client.get(f"/schedules?{query}").text)

    store(scene.app, *(record(f"user-{n:04}", times=60_000, is_paused=n == 7777) for n in range(10_000)))

    with client_of(scene.app) as client:
        until(lambda: names("page=2") == [f"user-{n:04}" for n in range(50, 100)])
        until(lambda: names("page=999")[-1:] == ["user-9999"])
        until(lambda: names("search=USER-4711") == ["user-4711"])
        until(lambda: names("status=paused") == ["user-7777"])


def test_only_declared_schedules_have_metrics(world):
    def measured():
        metrics = scrape(client)
        is_late = metrics.get('schedule_last_due_timestamp_seconds{schedule="late"}', 0) >= began
        return is_late and expected.items() <= metrics.items() and "user-7" not in str(metrics)

    began = now_ms() / 1000
    expected = {
        'schedule_last_success_timestamp_seconds{schedule="daily"}': PAST / 1000,
        'schedule_last_due_timestamp_seconds{schedule="daily"}': TICKS[-1].time / 1000 + 5,
        'schedule_last_success_timestamp_seconds{schedule="late"}': 0,
    }
    with open_app(world) as app, client_of(app) as client:
        daily = record("daily", declared=True, ticks=TICKS, last_success=PAST, delay=5000)
        store(app, daily, record("late", declared=True, due=PAST), record("user-7"))

        until(measured)
        until(lambda: "user-7" in client.get("/schedules").text)


def test_a_job_ages_its_queue_only_while_it_waits_for_a_worker(world, monkeypatch):
    def hours():
        metrics = scrape(client)
        assert "swordfish" not in str(metrics)
        return (
            metrics.get('queue_blocked{queue="other"}'),
            metrics.get('queue_oldest_waiting_seconds{queue="other"}', -1) // 3500,
            metrics.get('limit_oldest_waiting_seconds{limit="api"}', -1) // 3500,
        )

    for module in ("dashboard.site", "operations.reports.status", "metrics.limits"):
        monkeypatch.setattr(f"dibs.{module}.now_ms", lambda: now_ms() + 3_600_000)
    with open_app(world) as app, closing(Shop(app)) as shop, client_of(app) as client:
        job = shop.limited.using(queue="other").enqueue("swordfish")
        until(lambda: app.broker.ledger.job(job.id))
        shop.until(lambda: shop.counts("api") == (0, 1, 0) and app.control.queues("other")[-1].ready == 1)
        until(lambda: hours() == (0, 1, 1))

        shop.start(shop.limited.enqueue("swordfish"))

        until(lambda: hours() == (1, 0, 1))
        until(lambda: "Held by" in client.get(f"/job?id={job.id}").text)
