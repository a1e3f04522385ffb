"""The list of flows, and the picture of one."""

from playwright.sync_api import expect

from dibs.brokers.flows.table import FlowTable
from tests.conformance.flowing import Mill
from tests.dashboard.looking import check, eye
from tests.dashboard.scenes import ODD
from tests.dashboard.serving import client_of, served


def batch(mill, size):
    mill.broken.add(1)
    calls = [mill.number.using(id=f"{size} {value} {ODD[:60]}").prepare(value) for value in range(size)]
    return mill.total.using(id=f"{size} {ODD[:60]}").enqueue([call.output for call in calls])


def test_without_scripts_the_list_leads_to_a_box_and_to_the_replay_of_the_cause(browser, scene):
    mill = Mill(scene.app)
    job = batch(mill, 52)
    mill.drain("dead", job)
    mill.broken.clear()

    with served(scene.app) as dashboard, eye(browser, "phone", java_script_enabled=False) as tab:
        page = tab.open(f"{dashboard.url}/flows?status=stalled")
        page.get_by_role("link", name="total").click()
        page.get_by_role("link", name="number, step 1: 51 done, 1 dead").click()
        rows = page.get_by_role("region", name="Jobs of number").locator("tbody tr")
        expect(rows.first).to_contain_text("1 is broken")
        expect(rows.first).to_contain_text("value=1")
        page.get_by_role("link", name="Next").click()
        expect(rows).to_have_count(2)
        expect(page.get_by_role("region", name="Why it is stalled")).to_contain_text("1 is broken")
        page.get_by_role("button", name="Replay").click()
        expect(page.get_by_role("link", name="total, step 2: 1 pending; after number")).to_be_visible()

    assert mill.result(job) == sum(range(52))


def test_the_picture_is_live_and_works_in_every_mode(browser, scene):
    mill = Mill(scene.app)
    job = batch(mill, 3)

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/flows")
        check(tab)
        page.get_by_role("link", name="total").click()
        page.get_by_role("link", name="number, step 1: 3 ready").click()
        page.mouse.move(0, 0)
        mill.drain("dead", job)

        expect(page.locator(".box.is-dead:visible")).to_contain_text("1 of 3 dead")
        expect(page.get_by_role("button", name="Replay")).to_be_visible()
        check(tab)


def test_a_large_flow_has_as_many_elements_as_a_small_one(scene):
    mill = Mill(scene.app)
    jobs = batch(mill, 5), batch(mill, 500)

    with client_of(scene.app) as client:
        small, large = (client.get("/flow", params={"id": job.id}).text for job in jobs)

    assert "500 ready" in large
    assert large.count("<") == small.count("<")


def test_a_read_only_dashboard_that_hides_arguments_shows_neither_a_button_nor_an_argument(scene):
    mill = Mill(scene.app)
    mill.broken.add(1)
    secret = mill.number.prepare(987654321)
    job = mill.total.enqueue([secret.output, mill.number.prepare(1).output])
    mill.drain("dead", job)

    with client_of(scene.app, hide_arguments=True, read_only=True) as client:
        text = client.get("/flow", params={"id": job.id, "box": secret.id}).text

    assert "Jobs of " in text
    assert "Replay" not in text
    assert "987654321" not in text


def test_a_forgotten_flow_leads_to_its_jobs(scene):
    mill = Mill(scene.app)
    job = mill.total.enqueue([mill.number.prepare(1).output])
    mill.result(job)
    with scene.app.broker._engine.session() as session, session.write():
        FlowTable(session.connection).forget([job.id], 2)  # as dibs 0.4 does

    with client_of(scene.app) as client:
        assert f"/jobs?tags=dibs-flow%3D{job.id}" in client.get("/flow", params={"id": job.id}).text


def test_stalled_jobs_are_not_listed_among_the_dead_letters(scene):
    mill = Mill(scene.app)
    mill.drain("dead", batch(mill, 2))

    with client_of(scene.app) as client:
        pages = [client.get(path).text for path in ("/dead", "/dead?tags=dibs-flow=*")]

    assert [page.count('name="letter"') for page in pages] == [1, 1]
