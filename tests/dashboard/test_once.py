"""A confirmation counts once, however often it is sent and whichever processes it reaches."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from playwright.sync_api import expect

from dibs import Dibs
from dibs.dashboard.marks import Marks
from dibs.errors import BrokerUnavailable, HandoverUncertain, StoreUnusable
from dibs.operations.schedules import Schedules
from dibs.outcome import Dead
from tests.dashboard.looking import eye
from tests.dashboard.serving import client_of, served
from tests.support.dashboard_forms import submit
from tests.support.stored_schedules import record, store
from tests.support.waiting import TIMEOUT, job, receive, until
from tests.support.worlds import open_app

REPEATED = "This form had already been sent, so nothing was repeated."


def ask(client, app, *others):
    """Return the question of "Run…". The other clients reach other processes, with the same browser."""
    store(app, record("daily"))
    for each in (client, *others):
        each.headers["host"] = "dibs.example"
    question = submit(client, client.get("/schedules"), do="run-schedule daily")
    for each in others:
        each.cookies = client.cookies
    return question


def test_a_double_click_runs_a_schedule_once(browser, scene, monkeypatch):
    store(scene.app, record("daily"))
    claims, claim, run = [], Marks.claim, Schedules.run
    monkeypatch.setattr(Marks, "claim", lambda *given, **more: claims.append(1) or claim(*given, **more))
    monkeypatch.setattr(Schedules, "run", lambda *given: (until(lambda: len(claims) > 2), run(*given)))

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/schedules")
        page.get_by_role("button", name="Run daily").click()
        # The first request stays open, as after a click whose answer is slow.
        page.get_by_role("button", name="Run now").evaluate(
            "(one) => { fetch('/act', {method: 'POST', body: new URLSearchParams(new FormData(one.form, one))}) }"
        )
        until(lambda: claims)
        page.get_by_role("button", name="Run now").click()

        expect(page.locator("#did")).to_contain_text(REPEATED)
        tab.wait_live()
        tab.check()
        until(scene.app.control.audit)
    assert len(scene.app.jobs().jobs) == 1


def test_two_processes_that_get_a_confirmation_at_one_moment_act_once(shared_world, monkeypatch):
    together, store_mark, waited = threading.Barrier(2, timeout=TIMEOUT), Marks._store, set()

    def store_together(marks, *given):
        if marks not in waited:
            waited.add(marks)
            together.wait()
        store_mark(marks, *given)

    monkeypatch.setattr(Marks, "_store", store_together)
    monkeypatch.setattr("dibs.dashboard.site._TIMEOUT", TIMEOUT)
    with (
        open_app(shared_world) as app,
        open_app(shared_world) as other_app,
        client_of(app) as client,
        client_of(other_app) as other,
        ThreadPoolExecutor() as threads,
    ):
        question = ask(client, app, other)

        pages = list(threads.map(lambda each: submit(each, question, sure=1).text, (client, other)))

        assert sorted(("Job enqueued." in page, REPEATED in page) for page in pages) == [(True, False), (True, True)]
        assert (len(app.jobs().jobs), [each.action for each in app.control.audit()]) == (1, ["run-schedule"])
        submit(client, submit(client, client.get("/schedules"), do="run-schedule daily"), sure=1)
        assert len(app.jobs().jobs) == 2


@pytest.mark.parametrize(
    ("error", "jobs", "said"),
    [
        (BrokerUnavailable("It is gone."), 1, "Job enqueued."),
        (HandoverUncertain("It is silent.", ids=[]), 0, "is not known yet"),
    ],
)
def test_a_confirmation_can_be_sent_again_only_if_it_had_no_effect(scene, monkeypatch, error, jobs, said):
    def fail(*_):
        raise error

    with client_of(scene.app) as client, client_of(scene.app) as other:
        question = ask(client, scene.app, other)
        with monkeypatch.context() as patch:
            patch.setattr(Schedules, "run", fail)
            assert submit(client, question, sure=1).status_code == 503

        assert all(said in submit(each, question, sure=1).text for each in (other, client))
    assert len(scene.app.jobs().jobs) == jobs


def test_a_broker_that_stores_no_mark_still_gets_the_action_once(scene, monkeypatch):
    def refuse(*_):
        raise StoreUnusable("It is full.")

    monkeypatch.setattr(Marks, "_store", refuse)

    with client_of(scene.app) as client:
        question = ask(client, scene.app)

        assert all("Job enqueued." in submit(client, question, sure=1).text for _ in range(2))
    assert len(scene.app.jobs().jobs) == 1


def test_a_purge_works_during_an_alarm_and_its_repetition_spares_later_jobs(rabbit_node):
    with (
        closing(Dibs(rabbit_node.url, namespace="purged", handover_timeout=TIMEOUT)) as app,
        closing(Dibs(rabbit_node.url, namespace="purged")) as other_app,
        client_of(app) as client,
        client_of(other_app) as other,
        ThreadPoolExecutor() as threads,
    ):
        other_app.broker.send([job("mail")])
        other_app.close()
        client.headers["host"] = other.headers["host"] = "dibs.example"
        question = submit(client, client.get("/queues"), do="purge mail")
        other.cookies = client.cookies

        with rabbit_node.alarm():
            first = threads.submit(submit, client, question, sure=1)
            until(lambda: not other_app.broker.queues(["mail"])[0].ready)
        first.result()
        app.broker.send([job("mail")])

        assert f"1 queued jobs deleted. {REPEATED}" in submit(other, question, sure=1).text
        assert [each.ready for each in app.broker.queues(["mail"])] == [1]


@pytest.mark.parametrize("button", ["replay", "replay-all", "job"])
def test_a_job_that_has_died_again_is_not_replayed_by_the_same_form(scene, button):
    dead = scene.ran("mail", Dead("failed", "boom"))

    with client_of(scene.app) as client:
        page, fields = client.get("/dead"), {"do": "replay", "letter": f"mail\t{dead}"}
        if button == "replay-all":
            page, fields = submit(client, page, do=button), {"sure": 1}
        elif button == "job":
            page = client.get("/job", params={"id": dead})
        first = submit(client, page, **fields).text
        with closing(scene.broker.consume(["mail"], limit=1)) as consumer:
            consumer.settle([(*receive(consumer, 1), Dead("failed", "boom"))])
        second = submit(client, page, **fields).text

    assert ("1 replayed." in first, f"1 replayed. {REPEATED}" in second) == (True, True)
    assert [each.status for each in scene.app.jobs().jobs] == ["dead"]
