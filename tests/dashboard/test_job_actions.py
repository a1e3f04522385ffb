"""The page of jobs finds jobs by argument, and acts on what it shows."""

import html
import re
from contextlib import closing

import pytest
from playwright.sync_api import expect

from dibs import Bury, Cron, Dibs
from dibs.model.message import now_ms
from tests.conformance.gated import Shop
from tests.dashboard.looking import eye
from tests.dashboard.serving import client_of, served
from tests.support.dashboard_forms import submit
from tests.support.limited_jobs import hold_back
from tests.support.searching import add_tasks, send


def ids(app, status):
    return {job.id for job in app.jobs(status=status).jobs}


def test_all_matches_are_cancelled_but_no_later_job(scene):
    app = add_tasks(scene.app)
    meant = {send(app, "plain", 4711), send(app, "tagged", 4711, delay=3600)}
    send(app, "plain", 8)
    scene.send("default", "plain", 4711, enqueued=now_ms() - 7_200_000)

    with client_of(app) as client:
        question = submit(client, client.get("/jobs?tags=customer_id=4711&from=1h"), do="cancel-all matching")
        send(app, "plain", 4711)
        submit(client, question, sure=1)

    assert "Cancel 2 jobs (1 delayed, 1 ready)?" in question.text
    assert "Jobs by task: " in question.text
    assert ids(app, "cancelled") == meant
    (record,) = app.control.audit()
    assert (record.action, record.count, record.details.split(",")[0]) == ("cancel", 2, "tag customer_id")


def test_nothing_is_done_if_more_match_than_were_counted_and_the_form_does_not_name_them(scene):
    scene.send("mail")

    with client_of(scene.app) as client:
        question = submit(client, client.get("/jobs"), do="cancel-all matching")
        scene.send("mail", enqueued=1)

        assert "more jobs match now" in submit(client, question, sure=1, found="").text
        assert "No job is selected" in submit(client, client.get("/jobs"), do="cancel-all selected").text
    assert ids(scene.app, "cancelled") == set()


def test_the_question_counts_the_other_jobs_of_a_flow(scene):
    task = add_tasks(scene.app).get_task("plain")
    task.enqueue(task.prepare(7).output)

    with client_of(scene.app) as client:
        question = submit(client, client.get("/jobs?tags=customer_id=7"), do="cancel-all matching")

        for page in (question, submit(client, question, sure=1)):
            assert "This also cancels 1 other job" in page.text


def test_selected_jobs_are_started_or_the_broker_says_why_not(shared_world):
    namespace = getattr(shared_world, "namespace", "")
    with closing(add_tasks(Dibs(shared_world.url, namespace=namespace))) as app, client_of(app) as client:
        chosen, other, ready = (send(app, "plain", 7, delay=delay) for delay in (3600, 3600, None))

        question = submit(client, client.get("/jobs"), do="start-all selected", job=[chosen, ready])
        answer = submit(client, question, sure=1)

        assert "Start 1 delayed job now?" in question.text
        if app.broker.capabilities.counts_held:
            assert ids(app, "delayed") == {other}
            assert [(each.action, each.targets) for each in app.control.audit()] == [("retry", (chosen,))]
        else:
            assert "The others stay delayed" in question.text
            assert "1 of 1 stayed delayed" in answer.text
        question = submit(client, client.get("/jobs?tags=customer_id=7"), do="cancel-all matching")
        assert "Cancel requested for 3." in submit(client, question, sure=1).text


@pytest.mark.parametrize(("typed", "rows"), [("customer_id=7", 1), ("customer_id=9", 0), ("no-such-id", 0)])
def test_the_search_box_shows_only_matches(scene, typed, rows):
    send(add_tasks(scene.app), "plain", 7), send(scene.app, "plain", 8)

    with client_of(scene.app) as client:
        assert client.get("/find", params={"id": typed}, follow_redirects=True).text.count("<tr data-key") == rows


def test_a_slow_scan_is_reused_but_its_jobs_are_current(scene, monkeypatch):
    job_id = send(add_tasks(scene.app), "plain", 7)
    for name in ("_FACTOR", "_LONGEST"):
        monkeypatch.setattr(f"dibs.process.cache.{name}", 1e9)

    with client_of(scene.app) as client:
        client.get("/jobs?tags=customer_id=7&from=1h")
        monkeypatch.delattr("dibs.brokers.tables.ledger.bulk_reads.calls")
        scene.app.job(job_id).cancel()

        assert "status cancelled" in client.get("/jobs?tags=customer_id=7&from=1h").text


def test_a_restricted_dashboard_shows_no_arguments_and_no_buttons(scene):
    send(add_tasks(scene.app), "plain", "swordfish", delay=3600)

    with client_of(scene.app, hide_arguments=True, read_only=True) as client:
        assert re.findall('swordfish|checkbox|name="do"', client.get("/jobs").text) == []


def test_a_schedule_names_its_arguments(scene):
    scene.app.schedules.put("daily", Cron("0 3 * * *"), add_tasks(scene.app).get_task("plain").prepare(7))

    with client_of(scene.app) as client:
        assert "customer_id</bdi></dt>" in client.get("/schedule?name=daily").text


def test_a_paused_key_has_its_own_button(scene):
    with closing(Shop(scene.app)) as shop, client_of(scene.app) as client:
        hold_back(shop)
        page = client.get("/limits")
        (button,) = re.findall('value="(resume-key [^"]*)"', page.text)

        submit(client, page, do=html.unescape(button))

        assert shop.info("api").paused_keys == 0


def test_an_action_says_so_if_no_job_matches_any_more(scene):
    job_id = scene.send("mail")

    with client_of(scene.app) as client:
        question = submit(client, client.get("/jobs"), do="cancel-all matching")
        scene.app.job(job_id).cancel()

        assert "Nothing was cancelled" in submit(client, question, sure=1).text


@pytest.mark.parametrize(("path", "button"), [("/jobs", "Cancel all"), ("/dead", "Drop all")])
def test_a_filter_that_was_only_typed_is_applied_before_an_action_on_all(browser, scene, path, button):
    send(add_tasks(scene.app), "tagged", 7)

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(dashboard.url + path)
        page.locator(".filters [name=tags]").fill("customer_id=70")
        page.get_by_role("button", name=button).click()
        expect(page).to_have_url(re.compile("tags=customer_id%3D70"))
        page.get_by_role("button", name=button).click()

        expect(page).to_have_url(f"{dashboard.url}/act")


@pytest.mark.parametrize("value", [4711, 8])
@pytest.mark.parametrize("action", ["cancel-all matching", "replay-all", "drop-all"])
def test_an_action_by_the_tag_of_a_private_job_is_refused_whatever_its_value(scene, action, value):
    def work(user):
        raise Bury("no")

    tasks = [scene.app.task(name=name, tags="user", private=name == "hidden")(work) for name in ("hidden", "shown")]
    jobs = [task.enqueue(user) for task, user in zip(tasks, (value, 4711), strict=True)]
    page = "/jobs" if "matching" in action else "/dead"
    if page == "/dead":
        scene.app.drain()

    with client_of(scene.app) as client:
        refused = submit(client, client.get(f"{page}?tags=user=4711"), do=action)
        asked = submit(client, client.get(f"{page}?tags=user=4711&task=shown"), do=action)
        before = jobs[0].status()
        submit(client, asked, sure=1)

    assert "A private job of hidden may match" in refused.text
    assert jobs[0].status() == before
    assert [record.count for record in scene.app.control.audit()] == [1]
