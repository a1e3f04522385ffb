"""The figures of pages and commands, compared with the diary of a scripted hour.

On SQLite, the clock of all processes jumps between the rounds. A server has its own clock, so the rounds follow each
other at once there.
"""

import os
import re
import runpy
import shutil
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from bs4 import BeautifulSoup

from tests.cli.conftest import Shell
from tests.dashboard.serving import served
from tests.figures.script import ROUNDS, Hour
from tests.support.waiting import until
from tests.support.workers import Worker

HERE = Path(__file__).parent
STATES = ("ready", "running", "delayed", "dead")
QUEUES = ("default", "mail")


@pytest.fixture
def hour(shared_world, tmp_path, monkeypatch):
    clock = tmp_path / "clock"
    clock.touch()
    env = {
        "DIBS_URL": shared_world.url,
        "DIBS_APP": "shop:app",
        "HOUR_FOLDER": str(tmp_path),
        "HOUR_NAMESPACE": getattr(shared_world, "namespace", ""),
    }
    if shared_world.name == "sqlite":
        env |= {"HOUR_CLOCK": str(clock), "PYTHONPATH": str(HERE / "clock")}
    for name, value in env.items():
        monkeypatch.setenv(name, value)
    for name in ("time", "time_ns"):
        monkeypatch.setattr(time, name, getattr(time, name))  # restores the clock
    runpy.run_path(str(HERE / "clock" / "sitecustomize.py"))
    shop = SimpleNamespace(**runpy.run_path(shutil.copy(HERE / "shop.py", tmp_path), run_name="shop"))
    with ExitStack() as stack:
        stack.callback(shop.app.close)

        def start(release):
            worker = Worker("-p", "2", directory=tmp_path / "logs", env={"DIBS_RELEASE": release}, cwd=tmp_path)
            return stack.enter_context(worker).wait_ready()

        hour = Hour(shop, start, lambda seconds: os.truncate(clock, clock.stat().st_size + seconds))
        hour.shell = Shell(tmp_path)
        hour.shell.env |= env
        hour.url = stack.enter_context(served(shop.app)).url
        hour.counts_held = shared_world.name != "rabbitmq"
        yield hour


@pytest.mark.timeout(300)
def test_every_figure_agrees_with_the_diary(hour):
    hour.play()
    until(lambda: [fact(page(hour, "/"), name)[0] for name in ("Waiting now", "Running now")] == [8, 1])
    until(lambda: "A worker died" in hour.worker.log)
    hour.wait_for_sums()

    parts = queues, totals, tasks, errors, workers, lists, details
    figures = [each for compare in parts for each in compare(hour)]

    wrong = {name: (shown, true) for name, shown, true in figures if shown != true}
    assert not wrong, "\n".join(f"{name}: {shown}, not {true}" for name, (shown, true) in wrong.items())


def page(hour, path):
    return BeautifulSoup(httpx.get(hour.url + path, timeout=60).raise_for_status().text, "html.parser")


def text(hour, *command):
    return hour.shell.ok(*command).out


def data(hour, *command):
    return hour.shell.ok(*command, "--json").json()


def numbers(words):
    """Return the whole numbers among these words, and None for each dash."""
    return [int(word) if word.isdigit() else None for word in words.split() if word.isdigit() or word in "-–"]


def line(output, start):
    return next((each.removeprefix(start) for each in output.splitlines() if each.startswith(start)), "")


def row(soup, key):
    cells = soup.select(f'tr[data-key="{key}"] td')
    return numbers(" ".join("\N{EN DASH}" if cell.text == "list" else cell.text for cell in cells))  # it has no count


def fact(soup, name):
    return numbers(" ".join(each.text for each in soup.find("dt", string=name).find_next_siblings("dd")))


def queues(hour):
    overview, listed, top, table = page(hour, "/"), page(hour, "/queues"), text(hour, "top"), text(hour, "queues")
    found = {each["name"]: each for each in data(hour, "queues")}
    metrics = httpx.get(hour.url + "/metrics").text
    for name in QUEUES:
        true = [hour.left[name, state] if hour.counts_held or state != "delayed" else None for state in STATES]
        yield f"overview, {name}", row(overview, name)[:4], true
        yield f"page of queues, {name}", row(listed, name)[:5], [*true, 1]
        yield f"top, {name}", numbers(line(top, name))[:4], true
        yield f"metrics, {name}", numbers(line(metrics, f'dibs_queue_ready{{queue="{name}"}}')), true[:1]
        held = [true[0], true[1] if hour.counts_held else None, *true[2:]]
        yield f"queues, {name}", numbers(line(table, name))[:5], [*held, 1]
        yield f"queues --json, {name}", [found[name][state] for state in STATES], held
    yield "forecast", [found[name]["forecast"]["trend"] for name in QUEUES], ["empty", "paused"]
    ready, running, delayed, dead = (sum(hour.left[name, state] for name in QUEUES) for state in STATES)
    later, status = [delayed] * hour.counts_held, data(hour, "status")
    yield "status", numbers(text(hour, "status").splitlines()[0]), [1, 2, ready, running, *later, dead]
    yield "status --json", [status[state] for state in STATES], [ready, running, *(later or [None]), dead]
    yield "top's summary", numbers(top.splitlines()[1]), [ready, running, 2, dead]
    yield "Waiting now", fact(overview, "Waiting now"), [ready, *later]
    yield "Running now", fact(overview, "Running now"), [running, 2, 1]
    yield "Longest running", len(overview.select("table.longest tbody tr")), running
    yield "Dead letters", fact(overview, "Dead letters"), [dead]
    yield "chart of depths", re.findall(r"Waiting jobs: (\d+) at the end", str(overview)), [str(ready)]
    yield "doctor", re.findall(r"(\d+) waiting job", hour.shell.dibs("doctor").out), [str(ready)]


def totals(hour):
    done = hour.count(outcome="done") + hour.count(outcome="fan-out")
    retried, dead = hour.count(outcome="retry"), hour.count(outcome="dead") + hour.expired
    for path in ("/?from=24h", "/?span=1h"):
        overview = page(hour, path)
        chart = re.search(r"Finished runs: (.*?);", str(overview))[1]
        yield f"throughput of {path}", numbers(chart), [done, retried, dead, 0]
    yield "runs of the hour", fact(overview, "Runs per minute")[1], done + retried + dead
    yield "failures of the hour", fact(overview, "Failed, last hour")[-2:], [retried, dead]
    yield (
        "runs of mail",
        row(overview, "mail")[-2],
        sum(hour.count(task=each) for each in ("send", "refresh", "reindex")),
    )
    panel = overview.select_one("[aria-labelledby=timeline-title]")
    drawn, legend = ({each["class"][0] for each in panel.select(f"{part} rect")} for part in (".bar", ".key"))
    yield "colours without a legend", drawn - legend, set()
    hatched = [(float(each.get("x", "0%")[:-1]), float(each["width"][:-1])) for each in panel.select(".veil")]
    places = [100 - (time.time() - run["ended"]) / 36 for run in hour.runs if run["task"] == "ping"]
    idle = [at for at in places if not any(left - 1 <= at <= left + width + 1 for left, width in hatched)]
    yield "runs drawn as idle time", idle, []
    yield "releases", [each.text for each in overview.select("bdi.release")], ["v1", "v2"]


def tasks(hour):
    report, table, listed = data(hour, "tasks"), text(hour, "tasks"), page(hour, "/tasks")
    found = {each["task"]: each for each in report["tasks"]}
    yield "tasks", (set(found), report["missing"]), (set(hour.expected), 0)
    for name in found:
        true = [hour.count(task=name), hour.count(task=name, outcome="retry") + hour.count(task=name, outcome="dead")]
        cells = listed.select(f'tr[data-key="{name}"] :is([data-name=Runs], [data-name=Failed])')
        yield f"tasks --json, {name}", [found[name]["runs"], found[name]["failed"]], true
        yield f"tasks, {name}", numbers(line(table, name + " "))[:2], true
        yield f"page of tasks, {name}", [int(cell.text) for cell in cells], true
        least = sum(run["ended"] - run["started"] - 0.002 for run in hour.runs if run["task"] == name)
        yield f"run time of {name}", found[name]["ran"] >= least, True


def errors(hour):
    letters = hour.left["default", "dead"] - hour.expired
    true = {
        "charge": [hour.count(outcome="dead"), 0, letters],
        "flaky": [0, hour.count(outcome="retry"), 0],
        "resize": [hour.expired, 0, hour.expired],
    }
    groups, output, listed = data(hour, "errors")["groups"], text(hour, "errors"), page(hour, "/errors")
    yield "errors --json", {each["task"]: [each["dead"], each["retried"], each["letters"]] for each in groups}, true
    for group in groups:
        name, panel = group["task"], listed.find(attrs={"data-key": group["id"]})
        yield f"errors, {name}", numbers(line(output, group["id"])), true[name]
        facts = [fact(panel, each)[0] for each in ("Died", "Retried", "Dead letters now")]
        yield f"page of errors, {name}", facts, true[name]
        yield f"chart of errors, {name}", sum(group["counts"]), sum(true[name][:2])
    counts = {each["task"]: each["count"] for each in data(hour, "dead")}
    yield "dead --json", counts, {"charge": letters, "resize": hour.expired}
    yield "dead", numbers(line(text(hour, "dead"), "default"))[0], letters


def workers(hour):
    (found,), listed = data(hour, "workers"), page(hour, "/workers")
    own = Counter(run["outcome"] for run in hour.runs if run["pid"] == hour.worker.pid)
    done, retried, dead = own["done"], own["retry"], own["dead"] + hour.expired
    table, top = (line(text(hour, name), found["worker"]) for name in ("workers", "top"))
    ended = {"done": done, "fan-out": own["fan-out"], "retry": retried, "dead": dead}
    ended |= {} if hour.counts_held else {"cancelled": 1}  # a worker ends a cancelled job that it receives
    yield "workers --json", found["ended"], ended
    yield "workers", numbers(table)[:4], [2, 1, done, retried + dead]
    yield "page of workers", numbers(listed.select_one(".worker > p").text), list(ended.values())
    memory = [re.search(r"([\d.]+) MB", each)[1] for each in (table, top, listed.select_one(".worker .head").text)]
    yield "memory", memory, memory[:1] * 3
    yield "deaths in the log", re.findall(r"A worker died.* pid=(\d+)", hour.worker.log), [str(hour.killed.pid)]


def lists(hour):
    for state in STATES:
        true = sum(hour.left[name, state] for name in QUEUES) + (state == "dead")  # with the stalled job
        if state == "delayed" and not hour.counts_held:
            true += ROUNDS  # a cancelled job stays listed until it is due
        rows = page(hour, f"/jobs?status={state}").select("tbody tr[data-key]")
        yield f"jobs --json, {state}", len(data(hour, "jobs", "--state", state, "--limit", "100")["jobs"]), true
        yield f"jobs, {state}", len(text(hour, "jobs", "--state", state, "--limit", "100").splitlines()) - 1, true
        yield f"page of jobs, {state}", len(rows), min(true, 50)
    (limit,) = (each for each in data(hour, "limits")["limits"] if each["name"] == "mail")
    yield "limits --json", [limit[name] for name in ("running", "waiting", "delayed")], [0, 7, 0]
    yield "page of limits", fact(page(hour, "/limits"), "Waiting"), [7]
    stalled = [sum(each["counts"].values()) for each in data(hour, "flows") if each["status"] != "finished"]
    yield "flows --json", stalled, [2]
    yield "page of flows", len(page(hour, "/flows?status=stalled").select("tbody tr")), 1
    (schedule,) = data(hour, "schedules")
    yield "schedules --json", [tick["status"] for tick in schedule["ticks"]], ["done"] * min(ROUNDS, 10)
    audit = Counter(each["action"] for each in data(hour, "audit")["records"])
    yield "audit --json", {action: audit[action] for action in hour.actions}, hour.actions
    words = Counter(text(hour, "audit").split())
    yield "audit", {action: words[action] for action in hour.actions}, hour.actions


def details(hour):
    letters = page(hour, "/dead").select("input[name=letter]")
    yield "page of dead letters", len(letters), hour.left["default", "dead"]
    (flow,) = data(hour, "flows", "--state", "stalled")
    yield "flows", numbers(line(text(hour, "flows"), flow["id"])), [0, 2, 1, 1]
    yield "flows ID", line(text(hour, "flows", flow["id"]), "jobs:").strip(), "1 dead, 1 stalled"
    cells = page(hour, f"/flow?id={flow['id']}").select("[data-name=Jobs]")
    yield "page of a flow", [cell.text for cell in cells], ["1 dead", "1 stalled"]
    yield "page of a schedule", len(page(hour, "/schedule?name=yearly").select(".status.done")), min(ROUNDS, 10)
    (letter,) = data(hour, "flows", flow["id"])["causes"]
    shown = page(hour, f"/job?id={letter['id']}")
    yield "page of a job", [fact(shown, name) for name in ("Attempt", "Crashes")], [[1], [0]]
