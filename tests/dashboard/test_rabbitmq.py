"""The dashboard on RabbitMQ: the same pages, and a server that is killed while one is open."""

from contextlib import closing
from pathlib import Path

import httpx
import pika
from playwright.sync_api import Browser, expect

from dibs import Dibs
from dibs.brokers.contract import Queue
from dibs.dashboard.actions import ACTIONS, Form
from dibs.dashboard.source import DataSource
from dibs.model.message import now_ms
from tests.dashboard.looking import eye
from tests.dashboard.scenes import TASKS
from tests.dashboard.serving import served
from tests.support.rabbit_node import Node
from tests.support.waiting import until
from tests.support.workers import Worker
from tests.support.worlds_rabbitmq import RabbitWorld


def test_pages_show_what_workers_do_and_survive_the_server(
    browser: Browser, rabbit_node: Node, tmp_path: Path
) -> None:
    (tmp_path / "busy_tasks.py").write_text(TASKS)
    app = Dibs(rabbit_node.url, namespace="eyes")

    @app.task(name="slow")
    def slow(seconds: float) -> float:
        return seconds

    @app.task(name="fail", queue="fragile", retries=0)
    def fail(text: str) -> None:
        raise ValueError(text)

    (tmp_path / "busy_tasks.py").write_text(TASKS.replace("Dibs()", 'Dibs(namespace="eyes")'))
    env = {"DIBS_URL": rabbit_node.url, "PYTHONPATH": str(tmp_path)}

    with (
        served(app) as dashboard,
        eye(browser) as tab,
        Worker("busy_tasks:app", "-p", "1", directory=tmp_path / "logs", env=env) as worker,
    ):
        worker.wait_ready()
        page = tab.open(f"{dashboard.url}/")
        fail.enqueue("it was me")
        expect(page.locator("[data-live=live_failures]")).to_contain_text("ValueError: it was me")
        expect(page.locator("[data-live=live_timeline] .bar rect.dead")).to_have_count(1)
        running = slow.enqueue(600.0)
        expect(page.locator("[data-live=live_timeline] .bar rect.running")).to_have_count(1)
        for path in ("/queues", "/jobs", f"/job?id={running.id}", "/dead", "/workers"):
            tab.open(dashboard.url + path)
            tab.check()

        page = tab.open(f"{dashboard.url}/queues")
        expect(page.locator("tr[data-key=default] [data-name=Running]")).to_have_text("1")
        tab.wait_live()
        rabbit_node.kill()
        try:
            expect(page.locator("#gone")).to_be_visible()
            expect(page.locator("#live")).to_have_attribute("data-state", "lost")
        finally:
            rabbit_node.start()
        expect(page.locator("#gone")).to_be_hidden(timeout=60_000)
        expect(page.locator("[data-live=live_queues]")).to_contain_text("fragile")

        page = tab.open(f"{dashboard.url}/dead")
        page.get_by_role("button", name="Replay all…").click()
        page.get_by_role("button", name="Replay", exact=True).click()
        expect(page.locator(".notice[role=status]")).to_have_text("1 replayed.")
    app.close()


def test_queues_are_shown_also_to_an_app_that_names_none(rabbit_node: Node) -> None:
    app, stranger = (Dibs(rabbit_node.url, namespace="heard") for _ in range(2))

    @app.task(name="slow", queue="far away")
    def slow(seconds: float) -> float:
        return seconds

    slow.enqueue(1.0)
    app.close()  # writes the ledger record, which follows the job
    with served(stranger) as dashboard:
        page = httpx.get(f"{dashboard.url}/queues", trust_env=False, timeout=60)
    assert 'data-key="far away"' in page.text
    stranger.close()


def test_without_a_ledger_queues_are_shown_and_it_is_said_why(browser: Browser, rabbit_node: Node) -> None:
    app = Dibs(f"{rabbit_node.url}?ledger=off", namespace="blind")

    @app.task(name="slow")
    def slow(seconds: float) -> float:
        return seconds

    slow.enqueue(1.0)
    with served(app) as dashboard, eye(browser) as tab:
        for path in ("/", "/queues", "/jobs", "/dead", "/workers", "/job?id=1", "/schedules", "/limits"):
            page = tab.open(dashboard.url + path)
            tab.check()
            expect(page.locator(".notice.warn")).to_contain_text("job history is unavailable")
        page = tab.open(f"{dashboard.url}/queues")
        expect(page.locator("tr[data-key=default]")).to_contain_text("1")
    app.close()


def test_during_an_alarm_pages_and_metrics_are_served(rabbit_node: Node) -> None:
    app = Dibs(rabbit_node.url, namespace="alarmed", handover_timeout=5.0)

    @app.task(name="slow")
    def slow(seconds: float) -> float:
        return seconds

    job = slow.enqueue(1.0)
    app.close()  # the ledger record follows the job: during the alarm it would block the shared connection
    with served(app) as dashboard, rabbit_node.alarm():
        pages = {
            path: httpx.get(dashboard.url + path, trust_env=False, timeout=30)
            for path in ("/", "/queues", "/jobs", "/workers", "/metrics")
        }
    app.close()

    assert {page.status_code for page in pages.values()} == {200}, pages["/metrics"].text
    assert job.id in pages["/jobs"].text
    assert "low on memory" in pages["/workers"].text
    assert "No worker is running" not in pages["/workers"].text
    assert 'dibs_queue_ready{queue="default"} 1' in pages["/metrics"].text


def test_of_letters_with_one_id_those_that_fit_the_filter_are_dropped(rabbit_node: Node) -> None:
    with closing(RabbitWorld(rabbit_node)) as world:
        broker = world.open()
        broker.declare([Queue(name="a")])
        with world.channel() as channel:
            channel.confirm_delivery()  # RabbitMQ may drop unconfirmed messages when their channel closes
            for reason in ("expired", "failed"):
                properties = pika.BasicProperties(message_id="twin", headers={"dibs-reason": reason})
                channel.basic_publish("", world.stored("a.dead"), b"x", properties)
        until(lambda: len(broker.dead("a", limit=2)) == 2)
        form = Form({"queue": ["a"], "reason": ["expired"], "asked": [str(now_ms())], "count": ["1"]})

        with closing(Dibs(world.url, namespace=world.namespace)) as app:
            assert ACTIONS["drop-all"].act(DataSource(app, hides_arguments=False), form) == 1

        assert [letter.reason for letter in broker.dead("a", limit=2)] == ["failed"]
