"""What the docs and the Grafana dashboard name of metrics is there, and what is there is named."""

import json
import re
from pathlib import Path
from typing import Any

from dibs.metrics.families import of_queues, of_workers
from dibs.metrics.limits import of_limits
from dibs.metrics.schedules import of_schedules
from dibs.metrics.tally import OutcomeCounters

DOCS = Path(__file__).parent.parent.parent / "docs"
GUIDE = DOCS / "production" / "monitoring.md"
DETAILS = DOCS / "reference" / "monitoring.md"
GRAFANA = DOCS / "grafana" / "dibs.json"
FAMILIES = [*OutcomeCounters([]).families(), *of_queues([]), *of_workers([]), *of_limits(None), *of_schedules([])]
NAMES = {family.name for family in FAMILIES} | {"dibs_worker_ready"}
HISTOGRAMS = {family.name for family in FAMILIES if family.kind == "histogram"}
SERIES = (NAMES - HISTOGRAMS) | {f"{name}{suffix}" for name in HISTOGRAMS for suffix in ("_bucket", "_sum", "_count")}


def board() -> dict[str, Any]:
    read: dict[str, Any] = json.loads(GRAFANA.read_text())
    return read


def queries() -> list[str]:
    return [target["expr"] for panel in board()["panels"] for target in panel["targets"]]


def named(text: str) -> set[str]:
    return set(re.findall(r"\bdibs_[a-z_]+", text))


def test_grafana_asks_for_what_there_is() -> None:
    assert all(named(query) for query in queries())
    assert named(" ".join(queries())) <= SERIES
    assert named(json.dumps(board()["templating"])) <= SERIES


def test_grafanas_panels_lie_beside_each_other() -> None:
    taken = [
        (x, y)
        for panel in board()["panels"]
        for x in range(panel["gridPos"]["x"], panel["gridPos"]["x"] + panel["gridPos"]["w"])
        for y in range(panel["gridPos"]["y"], panel["gridPos"]["y"] + panel["gridPos"]["h"])
    ]

    assert len(taken) == len(set(taken))
    assert max(x for x, _ in taken) < 24
    assert len({panel["id"] for panel in board()["panels"]}) == len(board()["panels"])


def test_brackets_of_queries_close() -> None:
    for query in queries():
        assert all(query.count(left) == query.count(right) for left, right in ("()", "{}", "[]")), query


def test_workers_are_counted_once_where_the_dashboard_is_scraped_too() -> None:
    told_by_both = {family.name for family in of_workers([], is_own=True)}
    told_by_both -= {"dibs_worker_info"}  # who is asked for there is whoever there is
    asked = " ".join(
        [*queries(), *re.findall(r"`(.*?)`", DETAILS.read_text().split("| Question |")[1].split("\n\n")[0])]
    )

    found = re.findall(r"\b(dibs_[a-z_]+)(\{.*?\})?", asked)

    assert {name for name, labels in found if name in told_by_both and 'worker=""' not in labels} == set()


def test_the_guide_names_every_metric_and_no_other() -> None:
    text = GUIDE.read_text() + DETAILS.read_text() + (DOCS / "reference" / "metrics.md").read_text()

    assert {name for name in NAMES if f"| `{name}` |" not in text} == set()
    assert named(text) <= NAMES | SERIES
