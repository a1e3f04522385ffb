"""The operator's questions on the pages: errors, tasks, ranges, releases, pauses, retries, stacks and the audit."""

import datetime as dt
import re
import traceback
from contextlib import closing

import msgspec
import pytest

from dibs.control import Control
from dibs.dashboard import wording
from dibs.dashboard.drawing.charts import marks
from dibs.dashboard.source import DataSource
from dibs.ledger.periods import HOUR, floor
from dibs.ledger.releases import Release
from dibs.ledger.stack import JobStack, StackFrame
from dibs.model.message import now_ms
from dibs.outcome import Dead, Done, Run
from tests.dashboard.looking import eye
from tests.dashboard.scenes import IMAGE, SCRIPT, TRACEBACK, a_run, busy, snapshot
from tests.dashboard.serving import served, visiting
from tests.support.dashboard_forms import press, text_of, token_of

OTHER_TRACEBACK = TRACEBACK.replace("ConnectionError", "KeyError")


def release(scene, name, at):
    with closing(scene.broker.consume(["default"], limit=1)) as consumer:
        consumer.show(msgspec.structs.replace(snapshot("host:1"), release=name, started=at))


def fail(scene, task="shop.deliver", error=TRACEBACK, queue="hooks", **fields):
    job = scene.ran(queue, Dead("failed", error, run=a_run()), task, **fields)
    return scene.app.job(job).info()


def iso(ms):
    return dt.datetime.fromtimestamp(ms / 1000, dt.UTC).isoformat()


def test_errors_are_listed_by_group_with_their_line_and_release(scene):
    release(scene, "v1", now_ms() - 9000)
    release(scene, "v2", now_ms() - 5000)
    for number in range(3):
        fail(scene, error=f"{TRACEBACK} (request {number})")
    other = fail(scene, error=OTHER_TRACEBACK)

    with visiting(scene) as client:
        page = text_of(client.get("/errors"))
        one = text_of(client.get("/errors", params={"error": other.error_group}))
        letters = client.get("/dead", params={"error": other.error_group}).text
        job = client.get("/job", params={"id": other.id}).text

    assert re.findall(r"(\w+) in shop.deliver began with release v2", page) == ["ConnectionError", "KeyError"]
    assert re.findall(r"Dead letters now(\d+)", page) == ["3", "1"]
    assert re.findall(r"Latest of its jobs: (\w+)", page) == ["ConnectionError"]
    assert "hooks.py, in deliver response = client.post(url, json=payload)" in page
    assert ("KeyError" in one, "ConnectionError" in one) == (True, False)
    assert re.findall(r'<tr data-key="([^"]+)"', letters) == [other.id]
    assert f"/errors?error={other.error_group}" in job


def test_one_group_is_replayed_at_one_rate_over_all_queues(scene):
    group = [fail(scene, queue=queue) for queue in ("a", "a", "b", "b")]
    other = fail(scene, error=OTHER_TRACEBACK, queue="a")

    with visiting(scene) as client:
        question, answer = press(client, f"replay-all {group[0].error_group}", number="36/h")
        overview = text_of(client.get("/"))

    assert "Replay 4 dead letters" in question
    assert "(ConnectionError in shop.deliver)" in question
    assert answer.headers["location"] == "/?did=replay-all&n=4"
    assert [letter.message.id for letter in scene.app.control.dead()] == [other.id]
    *_, second, third, fourth = sorted(job.due for job in scene.app.jobs(status="delayed").jobs)
    assert (third - second, fourth - third) == (100_000, 100_000)
    assert re.search(r"replay a, b \(.*0.01 per second\) 4 unknown dashboard from 127.0.0.1", overview)


@pytest.mark.parametrize("rate", ["0", "-1", "nan", "fast"])
def test_an_invalid_rate_replays_nothing(scene, rate):
    letter = fail(scene)

    with visiting(scene) as client:
        _, answer = press(client, f"replay-all {letter.error_group}", number=rate)

    assert answer.status_code == 400
    assert len(scene.app.control.dead()) == 1


def test_the_retries_of_one_group_start_now(scene):
    waiting, other = (scene.app.job(scene.retried(task, task)) for task in ("mail", "hooks"))

    with visiting(scene) as client:
        assert f'value="retry {waiting.info().error_group}"' in client.get("/errors").text
        _, answer = press(client, f"retry {waiting.info().error_group}")

    assert answer.headers["location"] == "/?did=retry&n=1"
    assert (waiting.info().status, other.info().status) == ("ready", "delayed")


@pytest.mark.parametrize("length", ["120", "2 hours"])
def test_a_task_is_paused_for_a_time_and_each_page_says_so(scene, length):
    job = scene.retried("mail", "shop.welcome")

    with visiting(scene) as client:
        press(client, "pause-task shop.welcome", number=length)
        (pause,) = scene.app.control.paused_tasks()
        pages = [client.get(path).text for path in ("/", "/queues", "/tasks", f"/job?id={job}")]
        listed = text_of(client.get("/jobs"))
        client.post("/act", data={"token": token_of(pages[0]), "do": "resume-task shop.welcome"})

    assert "task paused" in listed
    assert pause.until - pause.since == 2 * HOUR
    assert all('value="resume-task shop.welcome"' in page for page in pages)
    assert scene.app.control.paused_tasks() == []


def test_tasks_and_charts_cover_the_range_that_was_typed(scene):
    start = floor(now_ms(), HOUR) - 5 * HOUR
    release(scene, "v2", start + HOUR // 4)
    for task, began, took in (("short", start, 10_000), ("long", start, 30_000), ("later", start + 2 * HOUR, 90_000)):
        scene.ran("default", Done(run=Run(began, began + took)), task)
    typed = {"from": iso(start), "to": iso(start + HOUR)}

    with visiting(scene) as client:
        client.cookies["dibs-zone"] = "UTC"
        tasks, overview, jobs = (client.get(path, params=typed) for path in ("/tasks", "/", "/jobs"))
        found = text_of(client.get("/tasks", params={**typed, "search": "SHO"}))

    assert re.findall(r"(short|long|later) (\d+) %", text_of(tasks)) == [("long", "75"), ("short", "25")]
    assert re.findall(r"(short|long|later) (\d+) %", found) == [("short", "25")]
    assert sorted(re.findall("short|long|later", text_of(jobs))) == ["long", "short"]
    for page in (tasks, overview):
        assert f"Showing from {iso(start)[:16].replace('T', ' ')} to" in text_of(page)
        assert '<line class="release" x1="25.0%"' in page.text


@pytest.mark.parametrize("path", ["/", "/errors", "/tasks", "/jobs"])
def test_an_ambiguous_date_is_refused_beside_the_form(scene, path):
    with visiting(scene) as client:
        page = client.get(path, params={"from": "01/02/2026"}).text
        others = [client.get(path, params=typed) for typed in ({"from": "7d"}, {"to": "2001-01-01"})]

    assert 'name="from" value="01/02/2026"' in page
    assert re.search(r'data-live="live_problem">.*ambiguous', page)
    assert "Showing" not in page
    assert all("Showing" in text_of(answer) for answer in others)


def test_an_unknown_zone_falls_back_to_the_servers(scene):
    with visiting(scene) as client:
        client.cookies["dibs-zone"] = "Nowhere/Town"

        assert "Server time" in text_of(client.get("/tasks"))


def test_read_only_pages_offer_and_allow_none_of_the_actions(scene):
    busy(scene)
    running = scene.app.jobs(status="running").jobs[0].id
    scene.app.control.pause_task("shop.report")

    with visiting(scene, read_only=True) as client:
        paths = ("/", "/errors", "/tasks", "/queues", "/jobs?status=delayed", f"/job?id={running}")
        pages = [client.get(path) for path in paths]
        answers = [client.post("/act", data={"do": do}) for do in (f"stack {running}", "retry", "pause-task a")]

    assert [(page.status_code, 'name="do"' in page.text) for page in pages] == [(200, False)] * len(paths)
    assert {answer.status_code for answer in answers} == {403}


def test_the_error_of_a_private_job_is_on_no_page(scene):
    fail(scene, "shop.secret", f"{TRACEBACK} swordfish", is_private=True)
    fail(scene)

    with visiting(scene) as client:
        errors = text_of(client.get("/errors?task=shop.secret"))
        pages = [text_of(client.get(path)) for path in ("/", "/errors", "/tasks")]

    assert "failed in shop.secret" in errors
    assert "client.post" not in errors
    assert not any("swordfish" in page for page in pages)


def test_a_job_that_is_not_running_has_no_stack(scene):
    job = scene.send("default")

    with visiting(scene) as client:
        answer = client.post("/act", data={"token": token_of(client.get("/").text), "do": f"stack {job}"})

    assert "The job is not running: it is ready." in text_of(answer)


def test_names_stay_text_and_times_are_in_the_browsers_zone(browser, scene, monkeypatch):
    release(scene, IMAGE, now_ms() - 5000)
    fail(scene, IMAGE + "x" * 100, TRACEBACK.replace("response", SCRIPT) + IMAGE)
    scene.app.control.pause_task(IMAGE + "x" * 100)
    job = scene.running("default", "shop.export")
    stack = JobStack(id=job, task=IMAGE, at=now_ms(), frames=[StackFrame("/srv/" + "x" * 200, 7, IMAGE, SCRIPT)])
    monkeypatch.setattr(Control, "stack", lambda *_: stack)

    with served(scene.app) as dashboard, eye(browser, timezone_id="Asia/Tokyo") as tab:
        for path in ("/errors", "/tasks", "/"):
            main = tab.open(dashboard.url + path).locator("main")
            main.get_by_text("JST (UTC+09:00)").wait_for()

            assert f"Release {IMAGE} at" in main.inner_text()
            tab.check_modes()
        tab.check_access()
        tab.page.locator("table.longest a").click()
        tab.page.get_by_role("button", name="Show stack").press("Enter")

        assert tab.page.locator(".stack-trace code").inner_text() == SCRIPT
        tab.check_modes()
        tab.check_access()


def test_the_page_of_queues_does_not_wait_for_the_first_read_of_the_ledger(scene):
    scene.running("default", "shop.export")
    scene.send("default")
    source = DataSource(scene.app, hides_arguments=False)

    with source._first_read._lock:
        assert source.forecasts(source.status())["default"].trend == "unknown"


def test_releases_that_are_close_together_share_one_label():
    releases = [Release(name=name, at=at) for name, at in (("old", 5), ("a", 20), ("b", 80), ("c" * 40, 90))]

    assert [(mark.left, mark.label) for mark in marks(releases, 10, 110)] == [
        (80, "c" * 11 + "…"),
        (70, ""),
        (10, "a"),
    ]


def test_shares_and_changes_in_words():
    shown = [*map(wording.percent, (0, 0.004, 0.62)), *map(wording.change, (0.001, 0.12, -0.4, 13))]

    assert [text.replace("\u202f", "") for text in shown] == ["0%", "0.4%", "62%", "0%", "+12%", "−40%", "×14"]


def test_no_error_began_with_the_first_release(scene):
    release(scene, "v1", now_ms() - 5000)
    fail(scene)

    with visiting(scene) as client:
        page = text_of(client.get("/errors"))

    assert ("began with" in page, "under v1" in page) == (False, True)


def test_a_job_shows_its_error_and_its_own_line_above_all_tracebacks(scene):
    with pytest.raises(re.error) as raised:
        re.compile("(")
    error = "".join(traceback.format_exception(ExceptionGroup("many", [raised.value])))
    jobs = [fail(scene, error=error, is_private=is_private) for is_private in (False, True)]

    with visiting(scene) as client:
        page, private = (text_of(client.get("/job", params={"id": job.id})) for job in jobs)

    assert re.search(r"unterminated subpattern.*test_operator.py, in .*re.compile", page.partition("Traceback")[0])
    assert not re.search("unterminated|compile", private)
