"""The overview says what is stuck, its charts begin with the history, and a probe has an address."""

from contextlib import closing

import httpx
import pytest
from bs4 import BeautifulSoup

from dibs import Dead, Done
from dibs.dashboard.drawing.charts import Axis
from dibs.ledger.statistics import MINUTE
from tests.conformance.flowing import Mill
from tests.conformance.gated import Shop
from tests.dashboard.scenes import a_run
from tests.dashboard.serving import served
from tests.support.limited_jobs import pause_key


def read(url):
    return BeautifulSoup(httpx.get(url).raise_for_status().text, "html.parser")


@pytest.mark.parametrize("hides_arguments", [False, True])
def test_the_overview_links_to_what_is_stuck(scene, hides_arguments):
    mill = Mill(scene.app)
    mill.broken = {1}
    mill.serve("dead", mill.total.enqueue([mill.number.prepare(1).output]))
    with closing(Shop(scene.app)) as shop, served(scene.app, hide_arguments=hides_arguments) as dashboard:
        first = pause_key(shop)

        page = read(dashboard.url)

    assert [(link.text, link["href"]) for link in page.select(".notice.warn a")] == [
        ("oldest waiting job", f"/job?id={first.id}"),
        ("1 paused key", "/limits"),
        ("1 stalled flow", "/flows?status=stalled"),
    ]
    assert ("key=7" in str(page)) != hides_arguments
    assert "no forecast: limit web has a paused key" in page.text


def test_a_short_wait_gets_no_notice(scene):
    scene.send("default")

    with served(scene.app) as dashboard:
        assert read(dashboard.url).select(".notice.warn") == []


@pytest.mark.parametrize("path", ["/", "/tasks"])
def test_the_default_chart_begins_with_the_history_and_a_chosen_one_stays(scene, path):
    scene.ran("default", Done(b"1", None, a_run()))

    with served(scene.app) as dashboard:
        default, chosen = (read(dashboard.url + path + query) for query in ("", "?from=1h"))

    assert len(default.select_one(".chart").select("rect.column")) < 20
    assert len(chosen.select_one(".chart").select("rect.column")) >= 60
    assert default.select_one(".range .choice a")["href"] == f"{path}?from=1h"


def test_the_default_chart_of_errors_begins_with_the_history_but_the_range_stays(scene):
    scene.ran("default", Dead("failed", "ValueError: no"))

    with served(scene.app) as dashboard:
        default, chosen = (read(f"{dashboard.url}/errors{query}") for query in ("", "?from=24h"))

    assert len(default.select(".chart rect.column")) < 20 < len(chosen.select(".chart rect.column"))
    assert "1 in all, at most 1 per minute" in str(default.select_one(".chart"))
    assert default.select_one(".range .choice a[href='/errors?from=24h']")
    assert len(default.select(".group")) == 1


@pytest.mark.parametrize(("minutes", "columns"), [(0, 8), (7, 8), (8, 12), (58, 60), (90, 60)])
def test_an_axis_keeps_the_first_minute_of_the_history(minutes, columns):
    now = 1_800_000_030_000

    axis = Axis.last_hour(now).since([now - minutes * MINUTE])

    assert (len(axis.starts), axis.end) == (columns, Axis.last_hour(now).end)


def test_a_probe_needs_no_token_for_the_login_page(scene):
    with served(scene.app, token="t" * 16) as dashboard:
        assert httpx.get(f"{dashboard.url}/login").status_code == 200
