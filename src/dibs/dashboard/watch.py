"""Keeps pages live: renders each open view once for all its viewers, and sends them the changes.

Without viewers it does nothing. Nothing piles up for a slow viewer: it gets the newest state when it is ready.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from concurrent.futures import Executor
from typing import Any

import msgspec

from dibs.dashboard.view import PageView
from dibs.errors import BrokerUnavailable, DibsError
from dibs.model.backoff import Backoff
from dibs.process.threads import wrap_future

#: Seconds between updates, and the longest interval while the broker is unavailable.
_PERIOD, _TIMEOUT = 1.0, 5.0
#: Seconds without a change after which a viewer gets a keep-alive.
_HEARTBEAT = 15.0
#: Seconds without an answer from the broker after which viewers get a notice.
_SILENCE = 5.0
#: Seconds that a view is kept for a viewer whose stream has ended, so that a slow rendering reaches its next stream.
_LINGER = 2.0
#: The most concurrent viewers.
VIEWERS = 200

_log = logging.getLogger("dibs.dashboard")


class PageUpdate(msgspec.Struct, frozen=True):
    """The changes that a viewer has not received yet."""

    #: Live blocks that changed, by name.
    regions: dict[str, str] = {}
    #: Why the broker is unavailable, or None.
    gone: str | None = None


class _Screen:
    """The state that all viewers of one view share."""

    def __init__(self) -> None:
        self.viewers = 0
        #: The viewers, and those that are about to reconnect.
        self.holders = 0
        self.version = 0
        #: By name: the version of its last change, and its content.
        self.regions: dict[str, tuple[int, str]] = {}
        self.gone: str | None = None
        self.changed = asyncio.Event()

    def take(self, regions: dict[str, str], gone: str | None) -> None:
        """Store the newest state, and wake the viewers if it has changed."""
        fresh = {name: html for name, html in regions.items() if self.regions.get(name, (0, None))[1] != html}
        if not fresh and gone == self.gone and self.version:
            return
        self.version += 1
        self.regions |= {name: (self.version, html) for name, html in fresh.items()}
        self.gone = gone
        self.changed.set()
        self.changed = asyncio.Event()

    def since(self, version: int) -> PageUpdate:
        """Return the changes since that version."""
        return PageUpdate({name: html for name, (at, html) in self.regions.items() if at > version}, self.gone)


class Broadcaster:
    """The one poller of a dashboard. Lives in one event loop."""

    def __init__(
        self, render: Callable[[PageView], dict[str, str]], why_late: Callable[[float], str], threads: Executor
    ) -> None:
        #: Seconds after which a stream ends, and its page opens the next one. A rendering adds at most `_SILENCE`.
        self.stream_lifetime = math.inf
        self._render_view = render
        self._why_late = why_late
        self._threads = threads
        self._screens: dict[PageView, _Screen] = {}
        self._poller: asyncio.Task[None] | None = None
        #: The poller's last rendering, and its start by the loop's clock.
        self._rendering: tuple[asyncio.Future[Any], float] | None = None
        self._closing = asyncio.Event()

    @property
    def is_full(self) -> bool:
        """Whether further viewers are refused."""
        return sum(screen.viewers for screen in self._screens.values()) >= VIEWERS

    @property
    def is_idle(self) -> bool:
        """Whether there are no viewers, so that nothing is polled."""
        return not self._screens and self._poller is None

    def close(self) -> None:
        """Disconnect all viewers. Call it in the event loop."""
        self._closing.set()

    async def follow(self, view: PageView) -> AsyncGenerator[PageUpdate | None]:
        """Yield the whole state, and then its changes. Yield None at intervals while nothing changes."""
        screen = self._screens.setdefault(view, _Screen())
        if not screen.viewers:
            screen.regions = {}  # they may be older than this viewer's page, as after an action
        screen.viewers += 1
        screen.holders += 1
        self._start()
        loop = asyncio.get_running_loop()
        version, end = 0, loop.time() + self.stream_lifetime
        try:
            while not self._closing.is_set() and loop.time() < end:
                changed = screen.changed
                if screen.version > version:
                    news, version = screen.since(version), screen.version
                    yield news
                elif not await self._wait(changed, min(_HEARTBEAT, end - loop.time())):
                    yield None
            if not self._closing.is_set():
                await self._finish_rendering(screen)
                if screen.version > version:
                    yield screen.since(version)
        finally:
            screen.viewers -= 1
            if loop.time() < end:
                self._release(view)
            else:  # unlike a timer, a task also ends when its loop shuts down
                loop.create_task(asyncio.sleep(_LINGER)).add_done_callback(lambda _: self._release(view))

    async def poll_once(self, view: PageView) -> bytes:
        """Return a whole update, and the event that tells the page to ask again. Works in any event loop."""
        asked = wrap_future(self._threads.submit(self._ask, view))
        try:
            update = PageUpdate(*await asyncio.wait_for(asked, _SILENCE))
        except BrokerUnavailable as error:
            update = PageUpdate(gone=str(error))
        except TimeoutError:
            update = PageUpdate(gone=self._why_late(_SILENCE))
        return encode_last(update)

    async def _finish_rendering(self, screen: _Screen) -> None:
        """Wait until the rendering ends or is late. The next stream may reach a process that starts from zero."""
        if self._rendering is not None:
            (asked, began), now = self._rendering, asyncio.get_running_loop().time
            done, _ = await asyncio.wait([asked], timeout=began + _SILENCE - now())
            if not done and screen.gone is None:
                screen.take({}, self._why_late(now() - began))

    def _release(self, view: PageView) -> None:
        self._screens[view].holders -= 1
        if not self._screens[view].holders:
            del self._screens[view]
        if not self._screens and self._poller is not None:
            self._poller.cancel()
            self._poller = self._rendering = None

    async def _wait(self, changed: asyncio.Event, seconds: float) -> bool:
        """Wait for a change. Return False if none comes in time."""
        waits = [asyncio.ensure_future(event.wait()) for event in (changed, self._closing)]
        try:
            done, _ = await asyncio.wait(waits, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
        return bool(done)

    def _start(self) -> None:
        if self._poller is None:
            self._poller = asyncio.get_running_loop().create_task(self._poll(), name="dibs-dashboard-poller")

    async def _poll(self) -> None:
        loop = asyncio.get_running_loop()
        backoff, failures = Backoff(first=_PERIOD, limit=_TIMEOUT, jitter=False), 0
        while True:
            began = loop.time()
            is_gone = False
            for view, screen in tuple(self._screens.items()):
                asked = wrap_future(self._threads.submit(self._ask, view))
                self._rendering = asked, loop.time()
                try:
                    while not (await asyncio.wait([asked], timeout=_SILENCE))[0]:
                        screen.take({}, self._why_late(loop.time() - began))
                    regions, gone = await asked
                except BrokerUnavailable as error:  # each of the other views would take as long to fail
                    for each in self._screens.values():
                        each.take({}, str(error))
                    is_gone = True
                    break
                finally:
                    asked.cancel()  # or asyncio logs the error of an update whose viewers have left
                screen.take(regions, gone)
                is_gone = is_gone or gone is not None
            # Polling takes at most half of the time, so a slow broker is polled less often.
            took = loop.time() - began
            failures = failures + 1 if is_gone else 0
            await asyncio.sleep(max(backoff.delay_after(failures + 1) - took, took))

    def _ask(self, view: PageView) -> tuple[dict[str, str], str | None]:
        try:
            return self._render_view(view), None
        except BrokerUnavailable:
            raise
        except DibsError as error:
            return {}, str(error)
        except Exception:  # noqa: BLE001 -- a bug: it is logged, and only this view stops updating
            _log.exception("page could not be rendered page=%s", view.path)
            return {}, "This page could not be rendered. See the dashboard's log."


def encode(news: PageUpdate | None) -> bytes:
    """Return an update as a server-sent event, or a comment if there is none."""
    if news is None:
        return b": still here\n\n"
    data: Any = {"regions": news.regions, "gone": news.gone}
    return b"event: news\ndata: " + msgspec.json.encode(data) + b"\n\n"


def encode_last(news: PageUpdate) -> bytes:
    """Return an update, and the event that tells the page to ask again."""
    return encode(news) + b"event: poll\ndata: 2000\n\n"


async def stream(
    watch: Broadcaster, view: PageView, is_over: Callable[[], bool] = lambda: False
) -> AsyncIterator[bytes]:
    """Yield a view's events until the viewer leaves or its session `is_over`.

    A stream with a lifetime ends by asking for the next one.
    """
    yield b"retry: 1000\n\n"
    follow = watch.follow(view)
    async with contextlib.aclosing(follow):
        async for news in follow:
            if is_over():
                return
            yield encode(news)
    if watch.stream_lifetime < math.inf:
        yield b"event: poll\ndata: 0\n\n"
