"""A page that stays open: news come without a reload, the broker goes and comes back, and nothing is disturbed."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from dibs import BrokerUnavailable, Dibs
from dibs.model.selection import Selection
from dibs.outcome import Dead, Done
from tests.dashboard.looking import eye
from tests.dashboard.scenes import TASKS, Scene, a_run, busy
from tests.dashboard.serving import TOKEN, served
from tests.support.waiting import until
from tests.support.workers import Worker


@pytest.fixture
def world(tmp_path: Path) -> Iterator[tuple[Dibs, dict[str, str]]]:
    """An app on an SQLite file, and the environment that a worker of it needs."""
    (tmp_path / "busy_tasks.py").write_text(TASKS)
    url = f"sqlite:///{tmp_path}/queue.db"
    app = Dibs(url)

    @app.task(name="slow")
    def slow(seconds: float) -> float:
        return seconds

    @app.task(name="fail", queue="fragile", retries=0)
    def fail(text: str) -> None:
        raise ValueError(text)

    @app.task(name="hang_once")
    def hang_once(path: str) -> None:
        return None

    yield app, {"DIBS_URL": url, "PYTHONPATH": str(tmp_path)}
    app.close()


def test_what_workers_do_is_seen_without_a_reload(
    browser: Browser, world: tuple[Dibs, dict[str, str]], tmp_path: Path
) -> None:
    app, env = world
    slow, fail = app.get_task("slow"), app.get_task("fail")

    with (
        served(app) as dashboard,
        eye(browser) as tab,
        Worker("busy_tasks:app", "-p", "1", directory=tmp_path / "logs", env=env) as worker,
    ):
        worker.wait_ready()
        page = tab.open(f"{dashboard.url}/")
        page.evaluate("window.isSame = true")

        slow.enqueue(0.0)
        fail.enqueue("it was <b>me</b>")

        expect(page.locator("[data-live=live_failures]")).to_contain_text("ValueError: it was <b>me</b>")
        long = slow.enqueue(600.0)
        expect(page.locator("[data-live=live_timeline] .bar rect.running")).to_have_count(1)
        expect(page.locator("[data-live=live_nav] .badge")).to_have_text("1")
        expect(page.locator("[data-live=live_timeline] .bar rect.done")).to_have_count(1)
        assert page.evaluate("window.isSame")

        page = tab.open(f"{dashboard.url}/job?id={long.id}")
        expect(page.locator(".title .status")).to_contain_text("running")
        tab.check()
        tab.check_access()


def test_a_worker_that_is_killed_is_seen_with_the_job_that_another_one_took(
    browser: Browser, world: tuple[Dibs, dict[str, str]], tmp_path: Path
) -> None:
    app, env = world
    begun = tmp_path / "begun"
    job = app.get_task("hang_once").enqueue(str(begun))

    with served(app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/")
        with Worker("busy_tasks:app", "-p", "1", directory=tmp_path / "logs", env=env) as first:
            until(begun.exists)
            with Worker("busy_tasks:app", "-p", "1", directory=tmp_path / "logs", env=env) as second:
                second.wait_ready()
                first.kill()

                expect(page.locator(".timeline rect.lost")).to_have_count(1)
                expect(page.locator(".timeline .link")).to_have_count(1)
                expect(page.locator(".timeline .bar rect.done")).to_have_count(1)

        page = tab.open(f"{dashboard.url}/job?id={job.id}")
        steps = page.locator(".steps").inner_text()
    assert "lost" in steps
    assert "done" in steps


def test_a_broker_that_goes_away_is_told_and_its_return_too(
    browser: Browser, scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    busy(scene)

    def refuse(*_: object) -> None:
        raise BrokerUnavailable("amqp://host is not reachable.")

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/queues")
        tab.wait_live()
        with monkeypatch.context() as gone:
            gone.setattr(scene.broker, "queues", refuse)
            expect(page.locator("#gone")).to_have_text("amqp://host is not reachable.")
            expect(page.locator("#live")).to_have_attribute("data-state", "lost")
            assert page.get_by_role("row").count() > 1  # what was last known stays

            other = tab.page.context.new_page()
            answer = other.goto(f"{dashboard.url}/jobs")
            assert answer is not None
            assert answer.status == 503
            expect(other.locator("#gone")).to_have_text("amqp://host is not reachable.")

        expect(page.locator("#gone")).to_be_hidden()
        expect(page.locator("#live")).to_have_attribute("data-state", "live")
        expect(other.locator("table.jobs")).to_be_visible()


def test_a_dashboard_that_ends_is_told_and_its_return_too(browser: Browser, scene: Scene) -> None:
    busy(scene)

    with eye(browser) as tab:
        with served(scene.app) as dashboard:
            page = tab.open(f"{dashboard.url}/queues")
            tab.wait_live()

        expect(page.locator("#gone")).to_contain_text("The dashboard can’t be reached")
        expect(page.locator("#live")).to_have_attribute("data-state", "lost")


def test_news_leave_alone_what_somebody_is_at(browser: Browser, scene: Scene) -> None:
    busy(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/dead")
        tab.wait_live()
        box = page.locator("input[name=letter]").nth(1)
        ticked = box.get_attribute("value")
        box.check()
        page.mouse.move(0, 0)

        scene.ran("hooks", Dead("failed", "a new one", run=a_run()), "shop.deliver")

        expect(page.locator("input[name=letter]")).to_have_count(4)
        assert page.evaluate(
            "[...document.querySelectorAll('input[name=letter]:checked')].map((box) => box.value)"
        ) == [ticked]
        assert page.evaluate("document.activeElement.value") == ticked


def test_updates_can_be_paused(browser: Browser, scene: Scene) -> None:
    busy(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/jobs")
        tab.wait_live()
        page.locator("#live").click()
        expect(page.locator("#live")).to_have_text("Paused")
        until(lambda: dashboard.site.watch.is_idle)

        scene.ran("default", Done(), "shop.late")
        page.locator("#live").click()

        expect(page.locator("table.jobs")).to_contain_text("shop.late")


def test_letters_are_ticked_all_at_once_and_replayed(browser: Browser, scene: Scene) -> None:
    busy(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/dead")
        expect(page.get_by_role("button", name="Replay selected")).to_be_disabled()
        page.get_by_label("Select all on this page").check()
        page.get_by_role("button", name="Replay selected").click()

        expect(page.locator(".notice[role=status]")).to_have_text("3 replayed.")
        expect(page.locator("[data-live=live_dead]")).to_contain_text("No dead letters.")
    assert [info.ready for info in scene.broker.queues() if info.name == "hooks"] == [3]


def test_letters_that_fit_a_filter_are_dropped_after_a_question(browser: Browser, scene: Scene) -> None:
    busy(scene)
    scene.ran("hooks", Dead("buried", "customer is gone", run=a_run()), "shop.other")

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/dead")
        page.get_by_label("Reason").select_option("buried")
        page.get_by_role("button", name="Filter").click()
        expect(page.locator("input[name=letter]")).to_have_count(1)
        page.get_by_role("button", name="Drop all matching…").click()
        expect(page.get_by_role("heading")).to_have_text("Drop 1 dead letter of all queues, with reason buried?")
        scene.ran("hooks", Dead("buried", "died while somebody thought", run=a_run()), "shop.other")
        page.get_by_role("button", name="Drop permanently").click()

        expect(page.locator(".notice[role=status]")).to_have_text("1 dropped.")
    assert [info.dead for info in scene.broker.queues() if info.name == "hooks"] == [4]


def test_a_running_job_is_cancelled_after_a_question(browser: Browser, scene: Scene) -> None:
    job_id = scene.running("mail", "shop.send_mail")

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/job?id={job_id}")
        page.get_by_role("button", name="Cancel…").click()
        expect(page.locator("main")).to_contain_text("other jobs of its executor may be restarted")
        page.get_by_role("button", name="Cancel job").click()

        expect(page.locator(".notice[role=status]")).to_contain_text("Cancel requested")
    assert [delivery.message.id for delivery in scene.held_to_cancel()] == [job_id]


def test_a_page_whose_session_is_over_leads_to_the_login(browser: Browser, scene: Scene) -> None:
    with served(scene.app, token=TOKEN) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/jobs")
        page.get_by_label("Token").fill(TOKEN)
        page.get_by_role("button", name="Log in").click()
        tab.wait_live()

        page.context.clear_cookies()  # 12 h later
        page.locator("#live").click()
        page.locator("#live").click()

        expect(page).to_have_url(f"{dashboard.url}/login?back=/jobs")


def test_the_focus_returns_to_a_button_or_goes_to_its_result(browser, scene):
    scene.send("mail")

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/queues")
        page.get_by_label("Pause mail").press("Enter")
        expect(page.get_by_label("Resume mail")).to_be_focused()

        page.get_by_label("Purge mail").press("Enter")
        expect(page.get_by_text("No, go back")).to_be_focused()
        page.get_by_text("Delete jobs").press("Enter")
        expect(page.get_by_text("1 queued jobs deleted.")).to_be_focused()


@pytest.mark.parametrize("how", ["hover", "focus"])
def test_nothing_moves_under_the_user_but_figures_change(browser, scene, how):
    scene.send("mail")

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/queues")
        button = page.get_by_label("Purge mail")
        getattr(button, how)()
        place = button.bounding_box()

        for queue in ("above", *["mail"] * 6):
            scene.send(queue)

        expect(page.get_by_role("cell", name="7", exact=True)).to_be_visible()
        assert button.bounding_box() == pytest.approx(place, abs=0.5)
        expect(page.locator("#held")).to_contain_text("Some updates wait")
        page.mouse.click(0, 0)
        expect(page.get_by_label("Purge above")).to_be_visible()
        expect(page.locator("#held")).to_be_empty()
        tab.check()


def test_a_selected_row_stays_until_it_is_deselected(browser, scene):
    newest = busy(scene)

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/dead")
        boxes = page.locator("input[name=letter]")
        boxes.first.check()
        page.mouse.move(0, 0)

        scene.broker.drop("hooks", Selection(ids=frozenset({newest})))

        expect(page.locator("tr.stale input")).to_be_checked()
        boxes.first.uncheck()
        page.mouse.move(0, 0)
        expect(boxes).to_have_count(2)
