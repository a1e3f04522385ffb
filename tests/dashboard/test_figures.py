"""Figures of one page that must agree. `tests/figures` compares all figures with a diary."""

import httpx
from bs4 import BeautifulSoup
from msgspec.structs import replace

from dibs.ledger import slots
from dibs.ledger.snapshot import Running
from dibs.model.message import now_ms
from dibs.outcome import Done
from tests.dashboard.scenes import a_run, snapshot
from tests.dashboard.serving import served


def read(scene, path):
    with served(scene.app) as dashboard:
        return BeautifulSoup(httpx.get(dashboard.url + path).raise_for_status().text, "html.parser")


def holding(ids):
    return snapshot("h:1", *(Running(id=each, task="t", queue="a", attempt=1, since=now_ms()) for each in ids))


def test_prefetched_jobs_are_not_shown_as_running(scene):
    ids = [scene.send("a") for _ in range(5)]
    consumer = scene.broker.consume(["a"], limit=5)
    consumer.receive(5)
    consumer.show(replace(holding(ids), slots=1))

    overview, workers = read(scene, "/"), read(scene, "/workers")
    consumer.close()

    assert overview.find("dt", string="Running now").find_next("dd").text == "1 / 1"
    assert overview.select("tr[data-key=a] td")[1].text == "1"
    assert len(workers.select(".run")) == 1
    assert "101 MB" in workers.text


def test_the_prefetch_of_one_executor_does_not_fill_the_slot_of_another():
    worker = replace(holding(""), slots=2, executors=holding("abc").executors + holding("").executors)

    assert slots.busy(worker) == len(list(slots.running(worker))) == 1


def test_the_timeline_says_when_runs_are_gone(scene):
    scene.ran("a", Done(run=a_run()))
    assert not read(scene, "/").select(".veil")

    scene.ran("a", Done(run=a_run()), keep=0)

    overview = read(scene, "/")
    assert overview.select(".veil")
    assert "no longer kept" in overview.text
