"""A page that is left open for long: neither the browser nor the server has more after many news than after a few."""

import gc
from typing import Any

import pytest
from playwright.sync_api import Browser, CDPSession

from dibs.dashboard import caches, source, watch
from dibs.model.message import now_ms
from tests.dashboard.looking import eye
from tests.dashboard.scenes import Scene, busy
from tests.dashboard.serving import served
from tests.support.waiting import until

#: Has the paused page take in so many news, and pauses it again: what each leaves behind for a moment must not count.
_TAKE_NEWS = """(count) => new Promise((resolve) => {
    const [parse, live] = [JSON.parse, document.getElementById("live")];
    JSON.parse = (text) => {
        if (--count === 0) {
            JSON.parse = parse;
            live.click();
            resolve();
        }
        return parse(text);
    };
    live.click();
})"""


@pytest.mark.parametrize("path", ["/", "/jobs"])
def test_a_page_that_stays_open_does_not_grow(
    browser: Browser, scene: Scene, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    busy(scene)
    monkeypatch.setattr(watch, "_PERIOD", 0.01)
    monkeypatch.setattr(caches, "_FRESH", 0.0)
    now = now_ms()
    monkeypatch.setattr(source, "now_ms", lambda: now)
    with served(scene.app) as dashboard, eye(browser, locale="en") as tab:  # a new tab, without leftovers
        renew = dashboard.site.watch._render_view
        renderings = 0

        def render(view: Any) -> dict[str, str]:
            """Alternate between two states of a queue and of its jobs."""
            nonlocal renderings
            renderings += 1
            scene.broker.pause("reports") if renderings % 2 else scene.broker.resume("reports")
            mark = f"<tr data-key={renderings % 2}><td>{'<b>even</b>' if renderings % 2 else 'odd'}</td></tr>"
            return {name: html.replace("<tbody>", f"<tbody>{mark}", 1) for name, html in renew(view).items()}

        monkeypatch.setattr(dashboard.site.watch, "_render_view", render)
        page = tab.open(dashboard.url + path)
        tab.wait_live()
        counted = page.context.new_cdp_session(page)
        counted.send("Performance.enable")
        page.locator("#live").click()
        page.set_viewport_size({"width": 1280, "height": 50})  # less to paint

        page.evaluate(_TAKE_NEWS, 40)
        few = _owned(counted)
        now += 60_000  # a new minute changes every column of the charts
        page.evaluate(_TAKE_NEWS, 210)

        until(lambda: all(after <= before * 1.1 for after, before in zip(_owned(counted), few, strict=True)))
        assert renderings > 250


def _owned(counted: CDPSession) -> tuple[float, ...]:
    """Return how many nodes, listeners and bytes the page has, and how many objects of ours there are."""
    counted.send("HeapProfiler.collectGarbage")
    told = {each["name"]: each["value"] for each in counted.send("Performance.getMetrics")["metrics"]}
    gc.collect()
    objects = sum(str(type(each).__module__).startswith("dibs.") for each in gc.get_objects())
    return told["Nodes"], told["JSEventListeners"], told["JSHeapUsedSize"], objects
