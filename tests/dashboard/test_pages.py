"""Each page in a real browser: empty, with a job in every state, and with content that attacks it."""

import re
import time
from urllib.parse import quote

import httpx
import msgspec
import pytest
from playwright.sync_api import Browser

from dibs.model.message import now_ms
from dibs.outcome import Dead
from tests.dashboard.looking import MODES, eye
from tests.dashboard.scenes import ARABIC, IMAGE, SCRIPT, Scene, a_run, busy, hostile, snapshot
from tests.dashboard.serving import served

PAGES = ("/", "/queues", "/tasks", "/errors", "/jobs", "/dead", "/workers")


def test_every_page_says_what_is_to_be_done_where_there_is_nothing(browser: Browser, scene: Scene) -> None:
    with served(scene.app) as dashboard, eye(browser) as tab:
        for path in (
            *PAGES,
            "/schedules",
            "/limits",
            "/flows",
            "/job?id=nobody",
            "/jobs?status=running",
            "/dead?reason=failed",
        ):
            tab.open(dashboard.url + path)

            tab.check_modes()
            assert tab.page.locator(".empty, h1").count() > 0
            tab.check_access()


def test_every_page_shows_a_job_in_each_state(browser: Browser, scene: Scene) -> None:
    dead = busy(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        for path in (*PAGES, f"/job?id={dead}"):
            tab.open(dashboard.url + path)

            tab.check_modes()
            tab.check_access()
            tab.switch("dark")
            tab.check_access(colours_only=True)

        tab.open(f"{dashboard.url}/jobs")
        for mode in MODES:
            tab.switch(mode)
            seen = tab.page.locator("main").inner_text()
            for state in ("delayed", "ready", "running", "done", "dead", "cancelled"):
                assert state in seen
            assert "plain message" in seen


def test_content_that_attacks_a_page_is_only_text_on_it(browser: Browser, scene: Scene) -> None:
    worst = hostile(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        for path in (*PAGES, f"/job?id={worst}", f"/job?id={quote(f'id {IMAGE}', safe='')}"):
            tab.open(dashboard.url + path)
            tab.wait_live()

            tab.check_modes()

        tab.open(f"{dashboard.url}/dead")
        for mode in MODES:
            tab.switch(mode)
            assert IMAGE in tab.page.locator("main").inner_text()
            assert tab.page.locator("main img, main script").count() == 0
            assert ARABIC in tab.page.locator("main").inner_text()


def test_the_overview_tells_what_failed_last_and_what_becomes_of_it(browser: Browser, scene: Scene) -> None:
    last = scene.send("shop", "shop.early")
    scene.ran("shop", Dead("failed", "boom", run=a_run()), "shop.dead")
    time.sleep(0.01)
    scene.retried("mail", "shop.again")
    time.sleep(0.01)
    consumer = scene.broker.consume(["shop"], limit=1)
    (delivery,) = consumer.receive(1)
    consumer.settle([(delivery, Dead("crashed", "bang", run=a_run()))])

    with served(scene.app) as dashboard, eye(browser) as tab:
        rows = tab.open(f"{dashboard.url}/").locator("[data-live=live_failures] tbody tr")

        assert rows.first.get_attribute("data-key") == last
        for row, words in zip(
            rows.all_inner_texts(),
            ("shop.early shop dead: crashed", "shop.again mail will retry", "dead: failed"),
            strict=True,
        ):
            assert words in " ".join(row.split())


def test_a_long_error_is_cut_in_its_middle_and_says_so(browser: Browser, scene: Scene) -> None:
    worst = hostile(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        tab.open(f"{dashboard.url}/job?id={worst}")

        said = tab.page.locator(".trace").inner_text()
    assert said.startswith(SCRIPT)
    assert re.search(r"characters left out …\]", said)
    assert len(said) < 100_000


def test_a_private_job_shows_neither_arguments_nor_error(browser: Browser, scene: Scene) -> None:
    hostile(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        tab.open(f"{dashboard.url}/dead")
        tab.page.get_by_role("link", name="shop.secret").click()

        tab.page.get_by_text("This job is private").wait_for()
        assert "swordfish" not in tab.page.content()


def test_a_worker_that_has_had_nothing_to_tell_is_as_well_as_any(browser: Browser, scene: Scene) -> None:
    consumer = scene.broker.consume(["default"], limit=1)
    last = msgspec.structs.replace(snapshot("host:4711"), at=now_ms() - 3_600_000)
    consumer.show(last)  # workers say how they are when that changes

    with served(scene.app) as dashboard, eye(browser) as tab:
        worker = tab.open(f"{dashboard.url}/workers").get_by_role("region", name="Worker host:4711")

        assert worker.locator(".tag").count() == 0
    consumer.close()


def test_workers_that_are_called_alike_stay_as_many_as_they_are(browser: Browser, scene: Scene) -> None:
    consumers = [scene.broker.consume(["default"], limit=1) for _ in range(2)]
    for started, consumer in enumerate(consumers, now_ms()):
        consumer.show(msgspec.structs.replace(snapshot("host:1"), started=started))  # each in a container of its own

    with served(scene.app) as dashboard, eye(browser) as tab:
        tab.open(f"{dashboard.url}/workers")

        assert tab.wait_live().locator("section.worker").count() == 2
    for consumer in consumers:
        consumer.close()


def test_a_page_reads_without_javascript(browser: Browser, scene: Scene) -> None:
    dead = busy(scene)

    with served(scene.app) as dashboard, eye(browser, java_script_enabled=False) as tab:
        tab.open(dashboard.url)
        tab.page.get_by_role("link", name="Dead 3").click()
        tab.page.locator(f"tr[data-key='{dead}'] a").click()

        assert "ConnectionError: no answer within 10 s" in tab.page.locator(".trace").inner_text()
        tab.page.get_by_role("button", name="Replay").click()
        tab.page.locator("#did").wait_for()
        assert "1 replayed." in tab.page.locator("main").inner_text()


def test_arguments_are_called_as_their_task_calls_them(browser: Browser, scene: Scene) -> None:
    @scene.app.task(name="shop.sum")
    def add(first: int, *others: int) -> int:
        return first + sum(others)

    job_id = scene.send("default", "shop.sum", 17, 18, 19)

    with served(scene.app) as dashboard, eye(browser) as tab:
        arguments = tab.open(f"{dashboard.url}/job?id={job_id}").locator("dl.arguments")

        assert arguments.inner_text().split() == ["first", "17", "2", "18", "3", "19"]


def test_jobs_are_found_by_a_part_of_their_tasks_name(browser: Browser, scene: Scene) -> None:
    for name in ("shop.resize", "shop.deliver"):
        scene.app.task(name=name)(print)
    busy(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        for word, tasks in (("Deliver", {"shop.deliver"}), ("shop.re", {"shop.report", "shop.resize"})):
            tab.open(dashboard.url)
            tab.page.get_by_label("Job id, task or name=value").fill(word)
            tab.page.keyboard.press("Enter")
            tab.page.get_by_role("heading", name="Jobs").wait_for()
            if len(tasks) > 1:
                assert set(tab.page.locator(".notice a").all_inner_texts()) == tasks
            else:
                assert set(tab.page.locator("table.jobs a").all_inner_texts()) == tasks


def test_a_page_is_walked_through_with_the_keyboard(browser: Browser, scene: Scene) -> None:
    dead = busy(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        tab.open(dashboard.url)
        tab.page.keyboard.press("Tab")
        assert tab.page.evaluate("document.activeElement.className") == "skip"
        tab.page.keyboard.press("/")
        tab.page.keyboard.type(dead)
        tab.page.keyboard.press("Enter")

        tab.page.get_by_role("heading", name="shop.deliver").wait_for()


def test_no_tile_cuts_off_its_text(browser, scene):
    scene.ran("mail", Dead("failed", "boom", run=a_run()), enqueued=now_ms() - (23 * 60 + 58) * 60_000)
    cut_off = "(all) => all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.textContent)"

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(dashboard.url)
        assert "23 h 5" in page.locator(".figures").inner_text()
        for width in (320, 375, 1025, 1280):
            page.set_viewport_size({"width": width, "height": 800})

            assert page.locator(".figures dt, .figures dd").evaluate_all(cut_off) == []


def test_lists_on_a_phone_show_id_and_time(browser, scene):
    dead = busy(scene)

    with served(scene.app) as dashboard, eye(browser, "phone") as tab:
        for path in ("/jobs", "/dead"):
            seen = tab.open(dashboard.url + path).locator(f"tr[data-key='{dead}']").inner_text()

            assert dead[-12:] in seen
            assert re.search(r"\d\d:\d\d", seen)


def test_the_accessibility_check_finds_faults(browser):
    with eye(browser) as tab:
        tab.page.set_content('<p style="color: #eee">pale text</p><button></button>')

        with pytest.raises(AssertionError, match="button-name"):
            tab.check_access()
        with pytest.raises(AssertionError, match="color-contrast"):
            tab.check_access(colours_only=True)


def test_the_text_of_the_timeline_counts_runs_and_not_bars(scene):
    task = scene.app.task(name="quick")(lambda: None)
    scene.app.enqueue_many([task.prepare() for _ in range(30)])
    scene.app.drain()

    with served(scene.app) as dashboard:
        assert "A chart of 30 runs" in httpx.get(dashboard.url, trust_env=False).text
