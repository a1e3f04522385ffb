"""How the queues are counted: once for pages that are asked for together, and at the side where it takes long."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from dibs import BrokerUnavailable
from dibs.brokers.contract import QueueInfo
from dibs.dashboard import caches
from dibs.dashboard.source import DataSource
from dibs.outcome import Done
from tests.dashboard.scenes import Scene, a_run
from tests.support.waiting import until


@pytest.fixture
def counted(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The names of the threads that counted."""
    threads: list[str] = []
    count: Callable[..., list[QueueInfo]] = scene.broker.queues

    def queues(*names: frozenset[str]) -> list[QueueInfo]:
        threads.append(threading.current_thread().name)
        return count(*names)

    monkeypatch.setattr(scene.broker, "queues", queues)
    return threads


def test_pages_that_are_asked_for_together_share_a_count(scene, counted, monkeypatch):
    monkeypatch.setattr(caches, "_FRESH", 600.0)
    monkeypatch.setattr(caches, "_STALE", 600.0)
    source = DataSource(scene.app, hides_arguments=False)

    assert source.status() is source.status()
    assert len(counted) == 1


def test_what_was_changed_is_counted_at_once(scene: Scene, counted: list[str]) -> None:
    source = DataSource(scene.app, hides_arguments=False)
    source.status()
    scene.send("new")

    source.forget()

    assert [info.name for info in source.status().queues] == ["new"]
    assert len(counted) == 2


def test_what_is_changed_during_a_count_is_counted_again(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    source, count = DataSource(scene.app, hides_arguments=False), scene.broker.queues

    def change(*names: frozenset[str]) -> list[QueueInfo]:
        found = count(*names)
        scene.send("new")
        source.forget()  # by another thread: it must not wait for the count
        return found

    with monkeypatch.context() as meanwhile:
        meanwhile.setattr(scene.broker, "queues", change)
        assert source.status().queues == []

    assert [info.name for info in source.status().queues] == ["new"]


def test_a_long_count_is_made_at_the_side(scene: Scene, counted: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(caches, "_LONG", 0.0)
    monkeypatch.setattr(caches, "_FRESH", 0.0)
    monkeypatch.setattr(caches, "_SHARE", 0.0)
    source = DataSource(scene.app, hides_arguments=False)
    first = source.status()
    scene.send("new")

    assert source.status() is first

    until(lambda: [info.name for info in source.status().queues] == ["new"])
    assert set(counted[1:]) == {"dibs-dashboard-count"}


def test_a_long_count_that_fails_is_told_to_who_asks_next(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(caches, "_LONG", 0.0)
    monkeypatch.setattr(caches, "_FRESH", 0.0)
    monkeypatch.setattr(caches, "_SHARE", 0.0)
    source = DataSource(scene.app, hides_arguments=False)
    source.status()

    def refuse(*_: object) -> None:
        raise BrokerUnavailable("gone")

    monkeypatch.setattr(scene.broker, "queues", refuse)

    def is_told() -> bool:
        try:
            source.status()
        except BrokerUnavailable:
            return True
        return False

    until(is_told)


def test_how_far_a_ledger_was_read_is_told_while_it_is_read_first(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, ledger = DataSource(scene.app, hides_arguments=False), scene.broker.ledger
    told = []

    def refresh() -> None:
        assert ledger.on_progress is not None
        ledger.on_progress(300, 1200)
        told.append(source.why_late(8.0))

    monkeypatch.setattr(ledger, "refresh", refresh)
    source.minutes(0)
    source.minutes(0)

    assert told == ["Reading the ledger for the first time: 25% of 1,200 records."]
    assert source.why_late(8.0) == "The broker has not answered for 8 seconds."


def test_threads_are_left_to_others_while_a_ledger_is_read_first(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(caches, "_TIMEOUT", 0.1)
    source, is_read = DataSource(scene.app, hides_arguments=False), threading.Event()
    monkeypatch.setattr(scene.broker.ledger, "refresh", lambda: is_read.wait(60))
    scene.send("default")

    with ThreadPoolExecutor(4) as threads:
        for _ in range(4):
            threads.submit(source.minutes, 0)
        try:
            threads.submit(source.control.pause, "default").result(20)
        finally:
            is_read.set()

    assert [info.is_paused for info in scene.broker.queues()] == [True]


def test_depths_that_were_seen_stand_in_the_minutes(scene, monkeypatch):
    now = time.time_ns()  # the minute must not change
    monkeypatch.setattr(time, "time_ns", lambda: now)
    monkeypatch.setattr(time, "time", lambda: now / 1e9)
    source = DataSource(scene.app, hides_arguments=False)
    scene.send("a")
    scene.ran("b", Done(run=a_run()))

    minutes = {minute.queue: minute for minute in source.minutes(source.status().at)}

    assert (minutes["a"].depth, minutes["a"].done) == (1, 0)
    assert (minutes["b"].depth, minutes["b"].done) == (0, 1)
