"""The list of jobs has counts, and each count on another page leads to a list with that many jobs."""

import re
from contextlib import closing

import pytest
from bs4 import BeautifulSoup
from playwright.sync_api import expect

from dibs import Dibs, Unique
from dibs.ledger.job_info import BODY_BYTES
from dibs.outcome import Dead
from tests.conformance.asking import snapshot
from tests.conformance.flowing import Mill
from tests.conformance.gated import Shop, fill
from tests.dashboard.looking import eye
from tests.dashboard.serving import client_of, served
from tests.support.limited_jobs import hold_back
from tests.support.searching import add_tasks, send
from tests.support.waiting import receive, until


def read(client, path):
    return BeautifulSoup(client.get(path).raise_for_status().text, "html.parser")


def tabs(page):
    return {name: count for name, count in (tab.text.split() for tab in page.select(".tabs a")) if count != "0"}


def total(page):
    return " ".join(page.select_one(".total").text.split())


@pytest.fixture
def short_pages(monkeypatch):
    for page in ("jobs", "dead"):
        monkeypatch.setattr(f"dibs.dashboard.pages.{page}._ROWS", 2)


@pytest.mark.usefixtures("short_pages")
def test_the_tabs_count_under_the_other_filters(scene):
    for _ in range(3):
        scene.ran("mail", Dead("failed", "no"), "a")
    scene.send("mail", "a"), scene.send("mail", "b"), scene.send("other", "a"), scene.retried("third", "a")

    with client_of(scene.app) as client:
        dead = read(client, "/jobs?status=dead&task=a&queue=mail")

        assert tabs(read(client, "/jobs")) == {"all": "7", "delayed": "1", "ready": "3", "dead": "3"}
        assert (tabs(dead), total(dead)) == ({"all": "4", "ready": "1", "dead": "3"}, "3 dead jobs.")
        assert total(read(client, dead.select_one(".pager a")["href"])) == "3 dead jobs."
        assert total(read(client, "/dead?task=a")) == "3 dead letters."


@pytest.mark.usefixtures("short_pages")
def test_a_search_counts_tags_and_arguments_but_no_private_job(scene):
    app = add_tasks(scene.app)
    for task in ("plain", "tagged", "secret"):
        send(app, task, 7), send(app, task, 7, delay=3600), send(app, task, 8)

    with client_of(app) as client:
        for query in ("", "&status=ready"):
            page = read(client, f"/jobs?tags=customer_id=7{query}")
            assert tabs(page) == {"all": "4", "delayed": "2", "ready": "2"}


@pytest.mark.usefixtures("short_pages")
@pytest.mark.parametrize(
    ("bound", "query"),
    [
        ("brokers.tables.ledger.job_counts.MOST_READ", ""),
        ("operations.argument_scan.MOST_SEARCHED", "&tags=customer_id=7"),
    ],
)
def test_a_number_that_is_not_exact_says_so(scene, monkeypatch, bound, query):
    monkeypatch.setattr("dibs.operations.finding._MOST_UNFINISHED", 3)
    monkeypatch.setattr(f"dibs.{bound}", 3)
    app = add_tasks(scene.app)
    for delay in (3600, None, None, None, None):
        send(app, "plain", 7, delay=delay)

    with client_of(app) as client:
        page = read(client, f"/jobs?status=ready{query}")

    assert tabs(page) == {"all": "4+", "delayed": "1", "ready": "3+"}
    assert total(page).startswith("At least 3 ready jobs.")


def add_jobs_that_are_held_back(shop):
    """Make jobs that wait for a rate, a paused key, an order, a turn, a debounce and a paused task."""
    hold_back(shop)
    shop.task("debounced", unique=Unique(by="key", debounce=3600)).enqueue(1)
    shop.app.control.pause_task("plain")
    shop.plain.enqueue(1)
    shop.consumer.show(snapshot("host:1", *(delivery for _, delivery in shop._holders.values())))


@pytest.mark.parametrize("add_jobs", [fill, add_jobs_that_are_held_back])
@pytest.mark.parametrize("path", ["/queues", "/"])
def test_each_count_leads_to_a_list_with_that_many_jobs(shared_world, add_jobs, path, monkeypatch):
    monkeypatch.setattr("dibs.dashboard.caches._FRESH", 0.0)
    monkeypatch.setattr("dibs.dashboard.caches._SHARE", 0.0)
    app = Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))
    with closing(app), closing(Shop(app)) as shop, client_of(app) as client:
        add_jobs(shop)
        pairs = {}

        def agree():
            pairs.clear()
            for link in read(client, path).select("main a[href*='status='], main a[href^='/dead']"):
                if count := re.match(r"\d+", link.text):
                    pairs[link["href"]] = int(count[0]), len(read(client, link["href"]).select("tbody tr"))
            return all(count == rows for count, rows in pairs.values())

        until(agree)

    assert {"/jobs?status=ready&queue=default", "/jobs?status=running&queue=default"} <= pairs.keys()
    assert ("/jobs?status=pending&queue=other" in pairs) == (add_jobs is fill)


def test_the_list_of_running_jobs_explains_the_prefetched_ones(scene):
    scene.send("a"), scene.send("a")

    with closing(scene.broker.consume(["a"], limit=2)) as consumer, client_of(scene.app) as client:
        consumer.show(snapshot("host:1", receive(consumer, 2)[0]))

        assert "2 running jobs. Workers report 1 in their slots." in total(read(client, "/jobs?status=running"))


def test_the_counts_refresh_with_the_page(browser, scene):
    scene.send("mail")

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(dashboard.url + "/jobs?status=dead")
        tab.wait_live()
        scene.send("mail")

        expect(page.get_by_role("link", name="ready 2")).to_be_visible()


def test_arguments_use_the_room_of_the_table(browser, scene):
    address = "https://hooks.example.com/v2/customers/4711/events/order-shipped"
    send(add_tasks(scene.app), "plain", address, "last")

    with served(scene.app) as dashboard, eye(browser) as tab:
        call = tab.open(dashboard.url + "/jobs").locator(".call")

        assert call.inner_text() == f'customer_id="{address}" text="last"'
        assert call.evaluate("one => one.scrollHeight <= one.clientHeight && one.scrollWidth <= one.clientWidth")
        assert call.bounding_box()["width"] > 400
        tab.check_modes()


def test_arguments_wrap_between_values(browser, scene):
    send(add_tasks(scene.app), "plain", 7, "t2")

    with served(scene.app) as dashboard, eye(browser) as tab:
        call = tab.open(dashboard.url + "/jobs").locator(".call")
        lines = call.evaluate(
            """one => {
                one.style.cssText = "min-width: 0; width: 21ch";
                const range = new Range(), text = one.firstChild;
                range.setStart(text, text.data.indexOf("text="));
                range.setEnd(text, text.length);
                return range.getClientRects().length;
            }"""
        )

    assert lines == 1


@pytest.mark.parametrize("rows", [1, 50])
def test_the_total_of_dead_jobs_says_if_it_includes_stalled_ones(scene, monkeypatch, rows):
    monkeypatch.setattr("dibs.dashboard.pages.jobs._ROWS", rows)
    mill = Mill(scene.app)
    mill.broken = {1}
    stalled = scene.app.task(name="last")(lambda value, customer_id: None).enqueue(mill.number.prepare(1).output, 7)
    mill.serve("dead", stalled)
    for _ in range(2):
        scene.ran("mail", Dead("failed", "no"), "a")
    remark = " This includes stalled jobs, which are not dead letters."

    with client_of(scene.app) as client:
        assert total(read(client, "/jobs?status=dead")) == f"4 dead jobs.{remark}"
        assert total(read(client, "/jobs?status=dead&tags=customer_id=7")) == f"1 dead job.{remark}"
        assert total(read(client, "/jobs?status=dead&task=a")) == "2 dead jobs."


@pytest.mark.usefixtures("short_pages")
@pytest.mark.parametrize(
    ("arguments", "note"), [((7,), None), ((7, "x" * BODY_BYTES), "Not searched"), (([7],), "does not look inside")]
)
def test_a_full_page_with_an_exact_total_has_a_note_only_if_something_was_not_searched(scene, arguments, note):
    app = add_tasks(scene.app)
    for each in ((7,), (7,), (7,), arguments):
        send(app, "plain", *each)

    with client_of(app) as client:
        shown = read(client, "/jobs?tags=customer_id=7").select_one("[data-key=note]")

    assert note in shown.text if note else shown is None
