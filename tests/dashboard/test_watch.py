"""The poller that all viewers share: it works for those who look, once for all of them, and keeps nothing."""

import asyncio
import gc
import threading
import tracemalloc
from collections.abc import AsyncIterator, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from typing import Any

import pytest

from dibs import BrokerUnavailable
from dibs.dashboard import watch as module
from dibs.dashboard.page import Query
from dibs.dashboard.view import PageView
from dibs.dashboard.watch import Broadcaster, PageUpdate, encode

VIEW, OTHER = (PageView(path, Query(), "") for path in ("/", "/jobs"))


class Looks:
    """What is to be seen, and how often somebody looked."""

    def __init__(self) -> None:
        self.count = 0
        self.views: set[PageView] = set()
        self.regions: dict[str, str] = {"live_a": "one"}
        self.error: Exception | None = None

    def __call__(self, view: PageView) -> dict[str, str]:
        self.count += 1
        self.views.add(view)
        if self.error is not None:
            raise self.error
        return dict(self.regions)


@pytest.fixture(autouse=True)
def _hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_SILENCE", 60.0)
    monkeypatch.setattr(module, "_PERIOD", 0.001)
    monkeypatch.setattr(module, "_TIMEOUT", 0.01)


def why_late(seconds: float) -> str:
    return f"The broker has not answered for {seconds:g} seconds."


def watched(looks: Looks, story: Callable[[Broadcaster], Coroutine[Any, Any, None]]) -> None:
    """Tell a story with a watch in it, in an event loop of its own."""
    with ThreadPoolExecutor(1) as threads:
        asyncio.run(asyncio.wait_for(story(Broadcaster(looks, why_late, threads)), 240))


async def next_news(follow: AsyncIterator[PageUpdate | None]) -> PageUpdate:
    """Wait for the next news."""
    while (news := await anext(follow)) is None:
        pass
    return news


def is_idle(watch: Broadcaster) -> bool:
    """Tell whether nobody looks, at this moment."""
    return watch.is_idle


async def count_past(looks: Looks, more: int) -> None:
    """Wait until there were so many looks more."""
    until = looks.count + more
    while looks.count < until:
        await asyncio.sleep(0.001)


def test_a_viewer_is_told_everything_once_and_then_what_changed() -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        looks.regions["live_b"] = "same"
        async with aclosing(watch.follow(VIEW)) as follow:
            assert await next_news(follow) == PageUpdate({"live_a": "one", "live_b": "same"})
            looks.regions["live_a"] = "two"
            assert await next_news(follow) == PageUpdate({"live_a": "two"})

    watched(looks, story)


def test_nothing_is_rendered_without_viewers() -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        async with aclosing(watch.follow(VIEW)) as follow:
            await next_news(follow)
            assert not is_idle(watch)
        assert is_idle(watch)
        await asyncio.wrap_future(watch._threads.submit(int))  # a look that was under way is over
        before = looks.count
        await asyncio.sleep(0.05)
        assert looks.count == before

    watched(looks, story)


def test_a_hundred_viewers_of_one_page_cost_one_rendering() -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        follows = [watch.follow(VIEW) for _ in range(100)]
        seen = await asyncio.gather(*(next_news(follow) for follow in follows))
        assert looks.count <= 3  # not a hundred: one, and those that came while the hundred were told
        assert seen == [PageUpdate({"live_a": "one"})] * 100
        for follow in follows:
            await follow.aclose()
        assert watch.is_idle

    watched(looks, story)


def test_a_slow_viewer_gets_the_newest_and_nothing_piles_up() -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        async with aclosing(watch.follow(VIEW)) as follow:
            await next_news(follow)
            for number in range(50):
                looks.regions["live_a"] = f"news {number}"
                await count_past(looks, 2)
            assert await next_news(follow) == PageUpdate({"live_a": "news 49"})

    watched(looks, story)


def test_a_broker_that_is_gone_is_told_and_its_return() -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        async with aclosing(watch.follow(VIEW)) as follow:
            await next_news(follow)
            looks.error = BrokerUnavailable("it is gone")
            assert await next_news(follow) == PageUpdate({}, "it is gone")
            looks.error = None
            assert await next_news(follow) == PageUpdate({}, None)

    watched(looks, story)


def test_that_a_broker_is_gone_is_found_out_for_one_view_and_told_to_all() -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        async with aclosing(watch.follow(VIEW)) as follow, aclosing(watch.follow(OTHER)) as other:
            await asyncio.gather(next_news(follow), next_news(other))
            looks.error = BrokerUnavailable("it is gone")
            told = await asyncio.gather(next_news(follow), next_news(other))
            looks.views.clear()
            await count_past(looks, 10)
            assert [news.gone for news in told] == ["it is gone"] * 2
            assert looks.views == {VIEW}

    watched(looks, story)


def test_a_broker_that_does_not_answer_is_told_before_it_does(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_SILENCE", 0.05)
    looks, answer = Looks(), threading.Event()

    def hang(view: PageView) -> dict[str, str]:
        answer.wait(120)
        return looks(view)

    async def story() -> None:
        watch = Broadcaster(hang, why_late, threads)
        async with aclosing(watch.follow(VIEW)) as follow:
            assert "has not answered" in str((await next_news(follow)).gone)
            answer.set()
            while (news := await next_news(follow)).gone:
                assert "has not answered" in news.gone
            assert news == PageUpdate({"live_a": "one"})

    with ThreadPoolExecutor(1) as threads:
        asyncio.run(asyncio.wait_for(story(), 240))


def test_a_rendering_that_fails_after_its_viewer_has_left_logs_nothing(monkeypatch, caplog) -> None:
    monkeypatch.setattr(module, "_SILENCE", 0.01)
    has_left = threading.Event()

    def fail_late(view: PageView) -> dict[str, str]:
        has_left.wait(120)
        raise BrokerUnavailable("too late")

    async def story(watch: Broadcaster) -> None:
        async with aclosing(watch.follow(VIEW)) as follow:
            await next_news(follow)
        has_left.set()
        await asyncio.wrap_future(watch._threads.submit(int))

    watched(fail_late, story)
    gc.collect()

    assert "too late" not in caplog.text


def test_a_fault_of_a_page_is_logged_and_stops_nothing(caplog: pytest.LogCaptureFixture) -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        async with aclosing(watch.follow(VIEW)) as follow:
            looks.error = ZeroDivisionError("a fault")
            assert "could not be rendered" in str((await next_news(follow)).gone)
            looks.error = None
            while (await next_news(follow)).gone is not None:
                pass

    watched(looks, story)
    assert "page could not be rendered" in caplog.text


def test_a_page_that_stays_open_does_not_grow() -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        async with aclosing(watch.follow(VIEW)) as follow:
            for number in range(200):
                looks.regions["live_a"] = f"{number:1000}"
                await next_news(follow)
            before = tracemalloc.get_traced_memory()[0]
            for number in range(800):
                looks.regions["live_a"] = f"{number:1000}"
                await next_news(follow)
            assert tracemalloc.get_traced_memory()[0] - before < 100_000

    tracemalloc.start()
    try:
        watched(looks, story)
    finally:
        tracemalloc.stop()


def test_close_sends_everybody_away() -> None:
    looks = Looks()

    async def story(watch: Broadcaster) -> None:
        follow = watch.follow(VIEW)
        await next_news(follow)
        watch.close()
        with pytest.raises(StopAsyncIteration):
            while True:
                await anext(follow)
        assert watch.is_idle

    watched(looks, story)


def test_news_with_lines_and_markup_are_one_event() -> None:
    sent = encode(PageUpdate({"live_a": "<p>one\n\ntwo</p>\r\n"}))

    assert sent.startswith(b"event: news\ndata: {")
    assert sent.endswith(b"}\n\n")
    assert sent.count(b"\n") == 3
    assert encode(None) == b": still here\n\n"


def test_a_later_stream_causes_no_rendering_and_gets_none_from_before_its_page(monkeypatch) -> None:
    for name in ("_PERIOD", "_TIMEOUT", "_LINGER"):
        monkeypatch.setattr(module, name, 600.0)
    looks, watches = Looks(), []

    async def story(watch: Broadcaster) -> None:
        watches.append(watch)
        watch.stream_lifetime, events = 0.01, []
        while not any(b"event: news" in event for event in events):
            events = [event async for event in module.stream(watch, VIEW)]
        later = [event async for event in module.stream(watch, VIEW)]
        assert encode(PageUpdate(looks.regions)) not in later
        assert events[-1] == later[-1] == b"event: poll\ndata: 0\n\n"

    watched(looks, story)

    assert (looks.count, watches[0].is_idle) == (1, True)


@pytest.mark.parametrize(("silence", "told"), [(0.05, b"has not answered"), (600.0, b"live_a")])
def test_a_stream_outlasts_its_rendering_because_the_next_one_may_reach_another_replica(monkeypatch, silence, told):
    monkeypatch.setattr(module, "_SILENCE", silence)
    looks, answer, events = Looks(), threading.Event(), []

    def hang(view):
        answer.wait(120)
        return looks(view)

    async def story(watch):
        watch.stream_lifetime = 0.01
        try:
            async for event in module.stream(watch, VIEW):
                events.append(event)
                if event == encode(None) and told == b"live_a":  # the lifetime is over
                    answer.set()
        finally:
            answer.set()

    for _ in range(2):  # after a stall, a stream may end before its rendering begins
        answer.clear()
        watched(hang, story)

    assert told in b"".join(events)
    assert events[-1] == b"event: poll\ndata: 0\n\n"
