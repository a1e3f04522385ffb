"""The bench's own sums and tables, and a run of it that is real but tiny."""

import json
import os
import signal
import sqlite3
import struct
import subprocess
import sys
import sysconfig
import zlib
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from xml.etree import ElementTree

import psycopg
import pytest

from bench import processes, rest, venvs
from bench.__main__ import _PUBLISHED, _QUEUES, _parser, _published, main
from bench.apps import sqlite3 as bare
from bench.apps.kinds import KINDS
from bench.columns import FIGURES
from bench.features import kinds
from bench.figures import Figure, Metric, Reading, in_turn, percentile, spread
from bench.job import RECORD, WARM_UP
from bench.page import BEGIN, END, headline, markdown, replace_section, verdicts
from bench.picture import svg
from bench.processes import Tree
from bench.producer import prose
from bench.records import Drain, Record, Records, after_warm_up, overlap, summary
from bench.report import cell, losses, target_rows, text
from bench.results import Results, load, save
from bench.rig import MeasurementFailed, Produced, Rig, open_rig
from bench.runner import Runner, _commit, _first_words
from bench.scenario import FULL, QUICK, is_asked, turns, why_not
from bench.scenarios import SCENARIOS
from bench.scenarios.drain import fill
from bench.servers import Servers
from bench.system import Kind, Load, Store
from bench.systems import SYSTEMS
from bench.targets import LAST_RELEASE, TARGETS, Target
from tests.support.rabbit_node import Node
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
RATE = Metric("slots", "8 slots", "jobs/s")
PUBLISHED_DRAIN = "drain.executors"
WAIT = Metric("p50", "p50", "ms", more_is_better=False, digits=1)
SECOND = 1_000_000_000


def figure(*values: float | None, lost: int = 0, note: str = "") -> Figure:
    return Figure([Reading(value, lost=lost, note=note) for value in values])


def results(key: str = "drain.slots", /, **medians: float) -> Results:
    """Return results with one metric for these systems."""
    found = Results(metrics={key: RATE}, versions={name: {name: "1.0"} for name in medians})
    for name, value in medians.items():
        found.add(key, name, Reading(value))
    return found


def target(store: Store, what: str) -> Target:
    """Return the only target of that name."""
    [found] = [each for each in TARGETS if each.store is store and each.what == what]
    return found


# Figures


def test_a_figure_is_the_middle_of_its_readings_with_the_lowest_and_the_highest() -> None:
    found = figure(30.0, 10.0, 20.0)

    assert (found.median, spread(found.values, 0)) == (20.0, "20 (10 to 30)")


def test_a_reading_without_a_value_counts_for_nothing_but_its_note_and_what_it_lost() -> None:
    found = figure(None, 10.0, None, lost=2, note="not within 90 s")

    assert found.median == 10.0
    assert found.lost == 6
    assert found.notes == ["not within 90 s"]
    assert figure(1.0, 2.0, note="few waited; not all were done").notes == ["few waited", "not all were done"]
    assert figure(None).median is None


def test_each_round_begins_with_the_next_system_and_leaves_none_out() -> None:
    rounds = [in_turn(["a", "b", "c"], turn) for turn in range(4)]

    assert rounds == [["a", "b", "c"], ["b", "c", "a"], ["c", "a", "b"], ["a", "b", "c"]]
    assert in_turn([], 3) == []


def test_a_percentile_is_one_of_the_values() -> None:
    values = [float(value) for value in range(1, 201)]

    assert percentile(values, 50) == 100.0
    assert percentile(values, 99) == 198.0
    assert percentile([7.0], 99) == 7.0
    with pytest.raises(ValueError, match="nothing"):
        percentile([], 50)


# Records


def test_a_drain_is_timed_from_the_first_start_to_the_last_end() -> None:
    records = [Record(0, 2 * SECOND, 3 * SECOND, 1), Record(1, 1 * SECOND, 5 * SECOND, 1)]

    found = summary(records, 2, is_cut=False)

    assert found.seconds == 4.0
    assert found.rate == 0.5
    assert found.lost == 0


def test_the_jobs_of_the_warm_up_are_neither_counted_nor_timed() -> None:
    records = [Record(0, 0, 3 * SECOND, 1), Record(1, 3 * SECOND, 4 * SECOND, 1)]

    assert after_warm_up(records, 1.0).rate == 1.0


def test_a_large_body_compresses_like_real_text() -> None:
    body = prose(102_400).encode()

    assert len(body) == 102_400
    assert len(zlib.compress(body)) > 20_000


def test_a_job_that_ran_twice_counts_once_and_one_that_never_ended_is_lost() -> None:
    records = [Record(0, 0, 1, 1), Record(0, 2, 3, 2), Record(1, 4, 0, 1)]

    found = summary(records, 2, is_cut=False)

    assert (found.done, found.lost) == (1, 1)


def test_what_a_slow_system_had_no_time_for_is_not_lost() -> None:
    found = summary([Record(0, 0, SECOND, 1)], 100, is_cut=True)

    assert (found.done, found.lost, found.is_cut) == (1, 0, True)


def test_records_leave_out_warm_ups_and_a_line_that_is_being_written(tmp_path: Path) -> None:
    path = tmp_path / "records"
    path.write_bytes(RECORD.pack(1, 2, 3, 4) + RECORD.pack(WARM_UP, 5, 6, 7) + b"half a record")
    records = Records(path)

    assert RECORD.size == struct.calcsize("<QQQQ") == 32
    assert records.read() == [Record(1, 2, 3, 4)]
    assert records.warm_ups() == [Record(WARM_UP, 5, 6, 7)]


def test_what_is_missing_when_nothing_happens_any_more_is_lost(tmp_path: Path) -> None:
    path = tmp_path / "records"
    path.write_bytes(RECORD.pack(0, 0, SECOND, 1))

    found = Records(path).drain(3, limit=30.0, quiet=0.1)

    assert (found.done, found.lost, found.is_cut) == (1, 2, False)


def test_jobs_overlap_if_one_begins_before_another_one_ends() -> None:
    first = [Record(0, 1, 0, 1), Record(0, 1, 3, 1)]

    assert overlap([*first, Record(1, 2, 4, 1)])
    assert not overlap([*first, Record(1, 3, 4, 1)])


# Systems and scenarios


def test_the_published_run_measures_all_figures_of_the_page_and_fits_into_90_minutes(tmp_path: Path) -> None:
    published = [_published(scenario) for scenario in SCENARIOS.values()]

    measured = {
        f"{each.name}.{metric.key}" for each in published for part in each.parts(FULL) for metric in part.metrics
    }

    assert measured - {"latency.p99"} == {*FIGURES.values(), *(each.metric for each in TARGETS)}
    assert {name for each in TARGETS for name in (each.system, each.other)} <= {each.name for each in _QUEUES}
    assert Runner(_QUEUES, published, FULL, tmp_path, wanted=_PUBLISHED).expected_seconds() <= 90 * 60


def test_the_published_run_has_no_release_but_the_last():
    releases = {system.name.rpartition("-")[2] for system in _QUEUES if system.kind is Kind.RELEASE}

    assert releases == {LAST_RELEASE}


def test_single_parts_of_the_drain_can_be_named() -> None:
    options = _parser().parse_args(["--scenarios", "drain.slot,drain.executors"])

    assert [part.metrics[0].key for each in options.scenarios for part in each.parts(FULL)] == ["slot", "executors"]


class SlowRig:
    """Stands for a rig whose system takes a tenth of the jobs in time and does one of them."""

    system = SYSTEMS["huey"]
    url = ""
    server = SimpleNamespace(analyze=lambda _url: None)

    @property
    def records(self) -> SlowRig:
        return self

    def produce(self, mode: str, count: int, **options: object) -> Produced:
        return Produced(count // 10, 1.0, [])

    def start(self, **options: object) -> None: ...

    def close(self) -> None: ...

    def drain(self, count: int, **options: object) -> Drain:
        return summary(self.read(), count, is_cut=True)

    def read(self) -> list[Record]:
        return [Record(0, 0, SECOND, 1)]


def test_a_rate_says_that_fewer_jobs_waited_and_that_not_all_were_done(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rest, "wait", lambda _limit: None)
    [deep] = SCENARIOS["depth"].parts(FULL)

    *_, worked_off = deep.measure(lambda *_: nullcontext(cast("Rig", SlowRig())), FULL)

    assert Figure([worked_off]).notes == [
        "fewer than 1,000,000 waited: the time for filling was up",
        "not all were done when the time was up",
    ]


def test_dibs_and_the_bare_driver_hand_over_in_turn_on_a_machine_whose_speed_changes() -> None:
    asked: list[str] = []

    class Beside:
        """Stands for a rig on a machine that becomes twice as slow all of a sudden."""

        def __init__(self, name: str = "dibs") -> None:
            self.system = SYSTEMS[name]

        def produce(self, _mode: str, _count: int, **_options: object) -> Produced:
            asked.append(self.system.name)
            speed = 100 if len(asked) <= 10 else 50
            return Produced(speed * (3 if self.system.name == "dibs" else 4), 1.0, [])

    [part] = SCENARIOS["driver"].parts(FULL)
    [reading] = part.measure(lambda *names: nullcontext(cast("Rig", Beside(*names))), FULL)

    assert reading.value == 0.75
    assert asked == ["sqlite3", "dibs", "dibs", "sqlite3"] * 5


def test_the_bare_driver_waits_for_another_one_that_makes_the_same_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BENCH_URL", str(tmp_path / "new.db"))
    with (
        closing(sqlite3.connect(tmp_path / "new.db", isolation_level=None)) as other,
        ThreadPoolExecutor(1) as threads,
    ):
        other.execute("BEGIN IMMEDIATE")
        handover = threads.submit(bare.enqueue, 1, 0.0, "")
        with suppress(TimeoutError):
            handover.result(0.1)
        other.execute("COMMIT")
        handover.result(10)
        assert other.execute("SELECT count(*) FROM job").fetchone() == (1,)


def test_who_is_to_be_measured_beside_one_that_takes_no_part_is_not(tmp_path: Path) -> None:
    found = Runner([SYSTEMS["dibs"]], [SCENARIOS["driver"]], QUICK, tmp_path).run()

    assert found.reasons["driver.one"] == {"dibs": "failed: sqlite3 takes no part in this run."}


def test_each_system_says_how_it_is_started_and_what_makes_it_durable() -> None:
    for system in SYSTEMS.values():
        commands = system.worker(Load(slots=8, executors=2, name="one", url="place"))

        assert system.durability
        assert commands
        assert all(command for command in commands)
        assert (ROOT / f"{system.app.replace('.', '/')}.py").exists()


def test_what_a_system_lacks_is_something_that_is_asked() -> None:
    asked = set(SCENARIOS) | {
        f"{name}.{metric.key}"
        for name, scenario in SCENARIOS.items()
        for part in scenario.parts(FULL)
        for metric in part.metrics
    }

    assert {key for system in SYSTEMS.values() for key in system.lacks} <= asked


def test_a_part_that_a_system_lacks_is_not_asked_of_it() -> None:
    one, _, bulk, _ = SCENARIOS["enqueue"].parts(QUICK)

    assert why_not(SYSTEMS["huey"], SCENARIOS["enqueue"], bulk) == "has no bulk hand-over"
    assert why_not(SYSTEMS["huey"], SCENARIOS["enqueue"], one) is None


def test_who_is_not_asked_for_a_bulk_hand_over_has_none() -> None:
    for system in SYSTEMS.values():
        has_one = "enqueue_many(calls" in (ROOT / f"{system.app.replace('.', '/')}.py").read_text()

        # Of potatoq's two brokers one hands over one by one, whatever it is called.
        assert has_one != ("enqueue.bulk" in system.lacks) or system.name == "potatoq-rabbitmq"


def test_dibs_without_its_ledger_is_asked_where_the_ledger_has_work() -> None:
    asked = {name for name, scenario in SCENARIOS.items() if is_asked(SYSTEMS["dibs-no-ledger"], scenario)}

    assert asked == {"enqueue", "drain"}


def test_a_target_asks_for_something_that_is_measured() -> None:
    everything = Results()
    for name, scenario in SCENARIOS.items():
        for part in scenario.parts(FULL):
            for metric in part.metrics:
                for system in SYSTEMS.values():
                    if is_asked(system, scenario):
                        everything.add(f"{name}.{metric.key}", system.name, Reading(1.0))

    assert [each.what for each in TARGETS if not each.ratios(everything)] == []


# The report


def test_a_cell_has_the_median_the_spread_and_what_was_lost() -> None:
    assert cell(figure(1000.0, 3000.0, 2000.0), RATE) == "2,000 (1,000 to 3,000)"
    assert cell(figure(1.25), WAIT) == "1.2"
    assert cell(figure(5.0, lost=3), RATE) == "5, 3 lost"
    assert cell(figure(None, note="not within 90 s", lost=1), WAIT) == "none*, 1 lost"
    assert cell(None, RATE) == "–"


def test_figures_are_compared_round_by_round():
    found = Results()
    for own, other in ((100.0, 100.0), (50.0, 100.0), (30.0, 10.0), (90.0, None)):
        found.add("enqueue.one", "dibs", Reading(own))
        found.add("enqueue.one", "dibs-0.6.0", Reading(other))

    assert target_rows(found, TARGETS) == [
        ["SQLite", "Enqueue", "dibs-0.6.0", "at least 0.8", "reached", "1.00 (0.50 to 3.00)"]
    ]


def test_a_limit_is_missed_by_what_lies_above_it():
    found = results("latency.p50", **{"dibs": 1.2, "dibs-0.6.0": 1, "dibs-rabbitmq": 1.3, "dibs-rabbitmq-0.6.0": 1})

    said = [target(store, "Latency").verdict(found) for store in (Store.SQLITE, Store.RABBITMQ, Store.POSTGRESQL)]

    assert said == ["reached", "missed", "not measured"]


def test_a_target_is_missed_by_lost_jobs_and_by_rounds_without_a_figure():
    def verdict(*readings, reason=""):
        found = Results(figures={PUBLISHED_DRAIN: {"dibs": Figure(list(readings)), "dibs-0.6.0": figure(1, 1, 1)}})
        if reason:
            found.excuse(PUBLISHED_DRAIN, "dibs", reason)
        return target(Store.SQLITE, "Drain").verdict(found)

    good = Reading(1e6)
    assert verdict(good, good) == "reached"
    assert verdict(good, Reading(1e6, lost=3)) == "missed: 3 jobs lost"
    assert verdict(good, Reading(None), good) == "missed: no figure in 1 of 3 rounds"
    assert verdict(good, good, reason="failed: it did not start") == "missed: no figure in 1 of 3 rounds"


def test_the_page_has_medians_before_ranges_and_drops_no_slow_round():
    found = Results(metrics={PUBLISHED_DRAIN: RATE}, versions={"dibs": {}, "huey": {}})
    for own, other, steps in (900, 90, 40), (300, 30, 12), (800, 80, 38):
        found.add(PUBLISHED_DRAIN, "dibs", Reading(own, speed=steps))
        found.add(PUBLISHED_DRAIN, "huey", Reading(other, speed=steps + 2))

    page = markdown(found)

    assert page.index("| dibs | yes | 800 |") < page.index("| **dibs** | 300 to 900 |")
    assert "at 39 million steps a second. During the run, that varied from 12 to 42 million." in page
    assert "In round 2, a core ran an empty Python loop at 13 (12 to 14) million steps a second." in text(found)


def test_the_verdicts_name_the_systems_that_the_run_lacks():
    found = results(PUBLISHED_DRAIN, **{"dibs": 1.0, "dibs-0.6.0": 2.0})

    table, lacking = verdicts(found).split("\n\n")

    assert table.splitlines()[2:] == ["| SQLite | Drain | dibs-0.6.0 | at least 0.8 | missed | 0.50 |"]
    assert "`dibs-rabbitmq-0.6.0`" in lacking
    assert verdicts(Results()).startswith("The published run lacks comparisons with `graphile-worker`, ")


def test_the_report_says_where_dibs_loses() -> None:
    found = results(dibs=1000.0, huey=2000.0, sqlite3=3000.0, potatoq=500.0, celery=9000.0)

    lines = list(losses(found))

    assert [line.partition(": ")[2].partition(",")[0] for line in lines] == ["huey 2", "sqlite3 (no work queue) 3"]
    assert "a worker's death loses it" in lines[0]


def test_who_is_ahead_by_less_than_is_shown_is_not_listed() -> None:
    assert list(losses(results(dibs=1000.1, potatoq=1000.3))) == []


def test_dibs_does_not_lose_to_itself() -> None:
    found = results(**{"dibs-rabbitmq": 1000.0, "dibs-no-ledger": 2000.0})

    assert list(losses(found)) == []
    assert "dibs-no-ledger (RabbitMQ)" in text(found)


def test_the_page_names_a_failure_once_for_all_its_figures():
    found = load(ROOT / "docs" / "background" / "benchmarks.json")
    for key in ("cpu.worker", "cpu.server"):
        found.excuse(key, "huey", "failed: It did not start.")

    assert [line for line in markdown(found).splitlines() if "It did not start" in line] == [
        "- huey (worker, job of 10 ms; server, job of 10 ms): failed: It did not start."
    ]


def test_a_peer_that_failed_is_shown_with_the_reason() -> None:
    found = results(dibs=1000.0)
    found.absent["taskito"] = "pip install taskito failed"
    found.versions["huey"] = {"huey": "3.5"}
    found.excuse("drain.slots", "huey", "failed: The worker did no job within 10 s.")

    for report in (text(found), markdown(found)):
        assert "taskito (SQLite) was not run: pip install taskito failed" in report
        assert "huey (8 slots): failed: The worker did no job within 10 s." in report


def test_what_is_to_be_said_of_many_is_said_once() -> None:
    found = results(dibs=1000.0)
    for name in ("huey", "taskito"):
        found.add("drain.slots", name, Reading(1.0, note="not all were done"))

    assert "- huey, taskito (8 slots): not all were done" in text(found).splitlines()


def test_a_section_says_how_many_rounds_of_dibs_it_shows() -> None:
    found = results(dibs=1000.0, huey=1000.0)
    found.add("drain.slots", "huey", Reading(2000.0))
    assert "One round." in text(found).splitlines()

    found.add("drain.slots", "dibs", Reading(2000.0))
    found.add("drain.slots", "dibs", Reading(3000.0))

    assert "Medians of 3 rounds, with the lowest and the highest." in text(found).splitlines()
    assert "One round." not in text(found)


def test_a_quick_run_says_that_its_figures_mean_nothing() -> None:
    found = results(dibs=1000.0)
    found.is_quick = True

    assert "mean nothing" in text(found)
    assert "mean nothing" not in text(results(dibs=1000.0))


def test_the_page_shows_each_queue_with_dibs_first_and_where_it_loses() -> None:
    found = results(PUBLISHED_DRAIN, sqlite3=9.0, huey=3.0, dibs=1.0)
    found.add("redelivery.median", "huey", Reading(None, note="over 15 s"))

    lines = [line for line in markdown(found).splitlines() if line.startswith(("| ", "- "))]

    assert lines == [
        "| Queue | Results | Drain/s | Recovery |",
        "| dibs | yes | 1 | – |",
        "| huey | yes | 3 | over 15 s |",
        "| Queue | Drain/s |",
        "| **dibs** | 1 to 1 |",
        "| huey | 3 to 3 |",
        "| Figure | SQLite |",
        "| Drain/s | 1 vs huey 3 (1) |",
    ]


def test_the_page_leads_with_one_table_of_medians_for_each_store():
    lead, _ = markdown(load(ROOT / "docs" / "background" / "benchmarks.json")).split("## Hardware")

    header = "| Queue | Results | Enqueue/s | Drain/s | Latency | Memory | Recovery |"
    assert [line for line in lead.splitlines() if line.startswith(("#", "| Queue"))] == [
        *("## SQLite", header),
        *("## PostgreSQL", header),
        *("## RabbitMQ", header),
        *("## Other queues on Redis", header),
    ]
    assert [line for line in lead.splitlines() if line.startswith("|") and " to " in line] == []


def test_a_median_in_the_first_tables_has_its_unit():
    assert "| dibs | yes | 40 MB |" in markdown(results("latency.memory", dibs=40.0)).splitlines()


@pytest.mark.parametrize("title", FIGURES)
def test_each_figure_in_which_dibs_can_lose_is_in_a_table_and_in_the_method(title):
    name = title.partition(" (")[0].partition(",")[0].removesuffix("/s")
    method = (ROOT / "docs" / "background" / "benchmarks.md").read_text().partition("## Method")[2]
    terms = [row.split("|")[1].strip() for row in method.partition("\n## ")[0].splitlines() if row.startswith("|")]

    tables, lost = markdown(results(FIGURES[title], dibs=1.0, huey=777.0)).split("## Where dibs loses")

    assert f"| {title} | 1 vs huey 777 (1) |" in lost
    assert "| 777 " in tables
    assert name in ", ".join(terms).split(", ")


def test_the_page_counts_the_better_queues_on_the_same_store_on_redis_and_on_node() -> None:
    found = results(
        PUBLISHED_DRAIN,
        dibs=2.0,
        huey=3.0,
        potatoq=1.0,
        rq=4.0,
        pgqueuer=9.0,
        **{"graphile-worker": 5.0, "dibs-0.3.0": 9.0},
    )

    assert "| Drain/s | 2 vs graphile-worker 5 (3) |" in markdown(found).splitlines()
    assert "0.3.0" not in markdown(found)


def test_the_page_says_why_a_queue_has_no_recovery() -> None:
    found = results(dibs=2.0, huey=1.0)
    found.excuse("redelivery.median", "huey", "loses a killed worker's job")
    found.excuse("enqueue.bulk", "huey", "has no bulk hand-over")

    notes = [line for line in markdown(found).splitlines() if line.startswith("- ")]

    assert notes == ["- huey loses a killed worker's job."]


def test_the_headline_has_the_enqueue_and_the_drain_each_beside_the_fastest_queue_on_that_broker() -> None:
    found = results(PUBLISHED_DRAIN, pgqueuer=3.0, rq=9.0, **{"dibs-postgresql": 4.0, "graphile-worker": 5.0})
    found.metrics["enqueue.one"] = RATE
    for name, rate in ("dibs-postgresql", 30.0), ("pgqueuer", 20.0), ("graphile-worker", 10.0), ("rq", 90.0):
        found.add("enqueue.one", name, Reading(rate))

    assert headline(found).splitlines()[2:] == ["| PostgreSQL | 30 | pgqueuer 20 | 4 | graphile-worker (Node.js) 5 |"]


def test_columns_line_up_on_a_terminal() -> None:
    lines = text(results(PUBLISHED_DRAIN, **{"dibs": 1000.0, "dibs-0.6.0": 500.0})).splitlines()

    [header] = [line for line in lines if line.startswith("Broker")]
    [row] = [line for line in lines if "at least" in line]
    assert header.index("Target") == row.index("at least")
    assert header.index("Ratio") == row.index("2.00")


def test_a_section_replaces_what_stood_between_the_marks(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"before\n{BEGIN}\nold\n{END}\nafter\n")

    replace_section(page, "new")

    assert page.read_text() == f"before\n{BEGIN}\n\nnew\n\n{END}\nafter\n"
    page.write_text("no marks")
    with pytest.raises(ValueError, match="bench:begin"):
        replace_section(page, "new")


def test_the_page_shows_the_raw_results_beside_it() -> None:
    page = ROOT / "docs" / "background" / "benchmarks.md"

    assert f"{BEGIN}\n\n{markdown(load(page.with_suffix('.json')))}\n\n{END}" in page.read_text()


def test_the_readme_shows_the_same_results() -> None:
    published = load(ROOT / "docs" / "background" / "benchmarks.json")

    assert f"{BEGIN}\n\n{headline(published)}\n\n{END}" in (ROOT / "README.md").read_text()


def test_the_readme_of_the_bench_shows_the_verdicts_of_the_same_results():
    published = load(ROOT / "docs" / "background" / "benchmarks.json")

    assert f"{BEGIN}\n\n{verdicts(published)}\n\n{END}" in (ROOT / "bench" / "README.md").read_text()


def test_the_picture_is_well_formed_and_draws_the_best_first() -> None:
    drawn = ElementTree.fromstring(svg(results(PUBLISHED_DRAIN, huey=2000.0, dibs=1000.0)))

    bars = [part.get("class") for part in drawn.iter() if part.tag.endswith("rect")]
    assert bars == ["bar", "dibs"]


def test_results_come_back_from_their_file_as_they_were(tmp_path: Path) -> None:
    found = results(dibs=1000.0, huey=2000.0)
    found.add("drain.slots", "dibs", Reading(None, lost=2, note="cut"))
    found.excuse("drain.slots", "taskito", "failed")

    save(found, tmp_path / "results.json")

    assert load(tmp_path / "results.json") == found


# Kinds of jobs


def test_each_kind_is_compared_with_the_bare_job_of_the_same_round() -> None:
    rates = {"bare": {"dibs": [1000.0, 4000.0, 2000.0]}, "tags": {"dibs": [900.0, 3600.0, 500.0]}}

    assert list(kinds.table(rates)) == [
        "| Kind | dibs (jobs/s) | Ratio |",
        "|---|--:|--:|",
        "| Bare job | 2,000 | 1.00 |",
        "| Tags | 900 | 0.90 |",
    ]


@pytest.mark.parametrize(
    ("runs", "said"), [([0], "1 of 2 jobs ran"), ([0, 1, 1], "in 3 runs"), ([0, 1], "job 1 has the result 7")]
)
def test_a_lost_job_a_repeated_one_and_a_wrong_result_fail_the_measurement(runs: list[int], said: str) -> None:
    jobs: list[Any] = [SimpleNamespace(result=lambda _timeout: 7)] * 2

    with pytest.raises(MeasurementFailed, match=said):
        kinds.verify(KINDS["bare"], jobs, runs)


@pytest.mark.parametrize(
    ("system", "names"),
    [("dibs", ["mixed", "async", "metrics"]), pytest.param("dibs-postgresql", ["mixed"], marks=pytest.mark.postgres)],
)
def test_the_kinds_of_jobs_are_drained_beside_the_bare_one(system: str, names: list[str]) -> None:
    words = ["--systems", system, "--kinds", *names, "--jobs", "200", "--rounds", "1"]

    printed = subprocess.check_output([sys.executable, "-m", "bench.features.kinds", *words], cwd=ROOT, text=True)

    titles = [row.split("|")[1].strip() for row in printed.splitlines()[2:]]
    assert titles == [KINDS[name].title for name in ("bare", *names)]


# What is real


def test_what_went_wrong_is_told_without_the_places_of_this_machine() -> None:
    error = OSError('File "/home/jo/dibs/.bench/venvs/a-1/lib/x.py", line 3; see https://a.io/b/c/ or ../b/c')

    assert _first_words(error) == 'File "x.py", line 3; see https://a.io/b/c/ or ../b/c'


def test_a_failed_installation_says_why(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run = venvs._run  # installing pip takes seconds, so the environment borrows ours
    monkeypatch.setattr(venvs, "_run", lambda words: run([*words, "--without-pip"] if "venv" in words else words))
    monkeypatch.setenv("PYTHONPATH", sysconfig.get_path("purelib"))

    with pytest.raises(venvs.InstallFailed, match=r"pip install .*nowhere\.whl failed: \w"):
        venvs.interpreter([str(tmp_path / "nowhere.whl")], tmp_path)

    assert not list(tmp_path.glob("*/.installed"))


def test_an_environment_is_made_once_for_the_same_requirements(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commands: list[Sequence[str]] = []

    def run(command: Sequence[str]) -> str:
        commands.append(command)
        if "venv" in command:
            Path(command[-1]).mkdir()
        return ""

    monkeypatch.setattr(venvs, "_run", run)

    pythons = [venvs.interpreter(["huey"], tmp_path), venvs.interpreter(["huey"], tmp_path)]
    other = venvs.interpreter(["huey", "rq"], tmp_path)

    assert pythons[0] == pythons[1] != other
    assert len([command for command in commands if "install" in command]) == 2


def test_a_peer_can_ask_for_another_python(tmp_path, monkeypatch):
    commands = []
    monkeypatch.setattr(venvs, "_run", commands.append)
    (tmp_path / venvs._name(["taskito", "python=3.14"])).mkdir()

    python = venvs.interpreter(["taskito", "python=3.14"], tmp_path)

    conda, pip = commands
    assert conda[-3:] == [str(python.parent.parent), "python=3.14", "pip"]
    assert (pip[0], pip[-1]) == (str(python), "taskito")


def test_a_tree_is_killed_with_what_left_its_session(tmp_path: Path) -> None:
    # The second sleep has another session and, its parent gone, another parent: only its environment tells.
    script = "sleep 600 & (setsid sleep 600 &) ; : > forked; wait"
    tree = Tree([["sh", "-c", script]], environment=dict(os.environ), directory=tmp_path, log=tmp_path / "log")
    until((tmp_path / "forked").exists)  # the subshell, a fourth process, has ended
    members = set()
    until(lambda: members.update(tree.members()) or len(members) >= 3)
    assert len(members) == 3
    assert tree.memory_bytes() > 0
    assert tree.cpu_seconds() > 0

    tree.kill()

    assert tree.members() == set()
    assert [pid for pid in members if Path(f"/proc/{pid}").exists() and pid in tree.members()] == []


def run_bench(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    command = [
        sys.executable,
        "-m",
        "bench",
        "--systems",
        "dibs,sqlite3",
        "--quick",
        "--json",
        "--folder",
        str(folder),
    ]
    return subprocess.run([*command, *words], cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)


def test_the_bench_runs_dibs_beside_the_bare_driver(tmp_path: Path) -> None:
    for name in ("quick.json", "results.json"):
        (tmp_path / name).write_text("of another run")

    ran = run_bench(tmp_path, "--scenarios", "enqueue,driver,payload")

    assert ran.returncode == 0, ran.stderr
    found = json.loads(ran.stdout)
    assert found["is_quick"]
    assert found["absent"] == {}
    assert found["reasons"] == {}
    assert {"enqueue.one", "enqueue.threads", "enqueue.bulk", "payload.drain-1024"} <= found["figures"].keys()
    for key, by_system in found["figures"].items():
        assert by_system.keys() == ({"dibs"} if key == "driver.one" else {"dibs", "sqlite3"})
        for [reading] in (figure["readings"] for figure in by_system.values()):
            assert reading["value"] > 0
            assert reading["lost"] == 0
            assert reading["speed"] > 0
    assert load(tmp_path / "quick.json").median("enqueue.one", "dibs")
    for name in ("quick.old.json", "results.json"):
        assert (tmp_path / name).read_text() == "of another run"


def test_a_run_that_was_cut_off_goes_on_with_what_is_missing(tmp_path: Path) -> None:
    first = json.loads(run_bench(tmp_path, "--scenarios", "enqueue").stdout)

    ran = run_bench(tmp_path, "--scenarios", "enqueue,startup", "--go-on")

    assert ran.returncode == 0, ran.stderr
    found = json.loads(ran.stdout)
    assert {key: found["figures"][key] for key in first["figures"]} == first["figures"]
    assert found["figures"].keys() - first["figures"].keys() == {"startup.import", "startup.help"}
    assert ", went on at " in found["conditions"]["Date"]


def test_each_round_has_all_that_is_asked_and_nobody_waits_again_for_what_never_came(tmp_path: Path) -> None:
    systems = [SYSTEMS["dibs"], SYSTEMS["potatoq"]]
    runner = Runner(systems, [SCENARIOS["redelivery"]], replace(QUICK, rounds=3), tmp_path)
    once = runner.expected_seconds() / 6

    runner.results.add("redelivery.median", "dibs", Reading(0.1))
    assert runner.expected_seconds() == pytest.approx(5 * once)
    runner.results.add("redelivery.median", "potatoq", Reading(None, note="over 3 s"))
    assert runner.expected_seconds() == pytest.approx(2 * once)
    runner.results.excuse("redelivery.median", "dibs", "failed: it did not start")
    assert runner.expected_seconds() == 0


def test_the_machine_is_at_rest_when_its_processors_are(monkeypatch: pytest.MonkeyPatch) -> None:
    ticks = iter([(0, 0), (10, 100), (20, 200), (115, 300), (215, 400)])  # how many were idle, of how many
    monkeypatch.setattr(rest, "_ticks", lambda: next(ticks))
    monkeypatch.setattr(rest, "_LOOK", 0.0)

    rest.wait(60.0)

    assert next(ticks) == (215, 400)


def test_what_is_compared_is_measured_soon_after_one_another() -> None:
    systems = [SYSTEMS["dibs"], SYSTEMS["dibs-rabbitmq"]]

    one_another = [system.name for system, _ in turns(SCENARIOS["payload"], systems, QUICK, 1)]

    assert one_another == ["dibs-rabbitmq", "dibs"] * 2


@pytest.mark.rabbitmq
def test_queues_of_all_depths_stand_side_by_side_and_are_full_before_one_is_asked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps: list[str] = []
    produce = Rig.produce

    def produce_noted(rig: Rig, mode: str, *given: Any, **options: Any) -> Produced:
        steps.append(mode)
        return produce(rig, mode, *given, **options)

    monkeypatch.setattr(Rig, "produce", produce_noted)
    monkeypatch.setattr(rest, "wait", lambda _limit: steps.append("rest"))
    monkeypatch.setattr("bench.servers.Node", lambda folder, **_: Node(folder))  # a smaller VM
    size = replace(QUICK, depths=(0, 100, 200), enqueue=10, drain=50, drain_limit=60.0, quiet=60.0, fill_limit=60.0)

    runner = Runner([SYSTEMS["dibs-rabbitmq"]], [SCENARIOS["depth"]], size, tmp_path)
    found = runner.run()

    assert steps == ["bulk"] * 3 + ["rest"] + ["one"] * 3 + ["bulk"] * 3
    assert found.reasons == {}
    assert all(found.median(key, "dibs-rabbitmq") for key in found.metrics)


@pytest.mark.postgres
def test_the_planner_knows_a_backlog_before_its_drain(tmp_path: Path) -> None:
    with (
        closing(Servers(tmp_path)) as servers,
        open_rig(SYSTEMS["dibs-postgresql"], Path(sys.executable), servers, tmp_path) as rig,
    ):
        fill(rig, 500, 60.0)

        with psycopg.connect(rig.url) as connection:
            (rows,) = connection.execute("SELECT reltuples FROM pg_class WHERE relname = 'dibs_states'").fetchone()
    assert rows == 501


def test_what_failed_is_tried_again_when_a_run_goes_on(tmp_path: Path) -> None:
    found = results(dibs=1000.0)
    found.conditions["dibs at"] = _commit()
    found.excuse("redelivery.median", "dibs", "failed: it did not start")
    found.excuse("redelivery.median", "sqlite3", "recovers nothing")

    runner = Runner([SYSTEMS["dibs"]], [SCENARIOS["redelivery"]], QUICK, tmp_path, found)

    assert runner.results.reasons["redelivery.median"] == {"sqlite3": "recovers nothing"}
    assert runner.expected_seconds() > 0


def test_figures_of_another_commit_are_not_mixed_in(tmp_path: Path) -> None:
    found = results(dibs=1000.0)
    found.conditions["dibs at"] = "0123abc"
    save(found, tmp_path / "quick.json")

    ran = run_bench(tmp_path, "--scenarios", "enqueue", "--go-on")

    assert ran.returncode == 2
    assert "The results are of dibs at 0123abc" in ran.stderr
    assert "Leave out --go-on" in ran.stderr


def test_a_rewritten_readme_is_the_same_code(tmp_path, monkeypatch):
    monkeypatch.setattr("bench.runner.ROOT", tmp_path)
    (tmp_path / "bench").mkdir()
    (tmp_path / "bench" / "job.py").touch()
    git = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false"]
    for words in ("init", "add .", "commit -m first"):
        subprocess.run([*git, *words.split()], cwd=tmp_path, capture_output=True, check=True)
    before = _commit()

    (tmp_path / "bench" / "README.md").write_text("new verdicts")

    assert _commit() == before != "no checkout"


def test_other_changes_are_other_code(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = {"log": "0123abc", "status": "", "diff": ""}
    monkeypatch.setattr("bench.runner._git", lambda word, *_: answers[word])
    clean = _commit()
    answers["status"] = " M bench/job.py"
    seen = set()
    for answers["diff"] in ("+one", "+two"):
        seen.add(_commit())

    assert clean == "0123abc"
    assert len(seen) == 2
    assert all(commit.startswith("0123abc-dirty-") for commit in seen)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--docs nowhere", "name the folder that has benchmarks.md"),
        ("--docs unmarked", "put them where the figures belong"),
        ("--docs docs --quick", "leave out --docs"),
        ("--docs docs --results quick.json", "leave out --docs"),
        ("--rounds 0", "give 1 or more"),
        ("--systems dibs,nobody", "No nobody; there are dibs"),
        ("--results nowhere.json", "nowhere.json can't be read: No such file"),
        ("--results unmarked", "unmarked can't be read: Is a directory"),
        ("--results docs/benchmarks.md", "has no results of the bench"),
        ("--results other.json", "has no results of the bench"),
        ("--results broken.json", "has no results of the bench"),
        ("--go-on", "results.json can't be read: No such file"),
        ("--go-on --folder other", "has no results of the bench"),
    ],
)
def test_what_can_not_be_done_is_refused_before_anything_runs(
    words: str, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    for folder, page in (("docs", f"{BEGIN}{END}"), ("unmarked", "")):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "benchmarks.md").write_text(page)
    save(replace(results(dibs=1.0), is_quick=True), tmp_path / "quick.json")
    for name in ("other.json", "other/results.json"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text('{"name": "something else"}')
    (tmp_path / "broken.json").write_text('{"metrics": {"drain.slots": 3}}')

    with pytest.raises(SystemExit) as ended:
        main(["--folder", "run", *words.split()])

    assert ended.value.code == 2
    assert said in capsys.readouterr().err
    assert not (tmp_path / "run").exists()


def started(folder: Path, role: str) -> dict[int, Path]:
    """Return the living producers or workers of a run, with the file that their jobs write to."""
    found = {}
    for pid, _ in processes._parents():
        lines = processes._environment(pid).decode(errors="replace").split("\0")
        values = dict(line.split("=", 1) for line in lines if "=" in line)
        if values.get("BENCH_ROLE") == role and str(folder) in values["BENCH_URL"]:
            found[pid] = Path(values["BENCH_RECORDS"])
    return found


def test_a_run_that_is_told_to_end_leaves_nothing_behind_and_says_how_to_go_on(tmp_path: Path) -> None:
    words = ["-m", "bench", "--quick", "--systems", "dibs", "--scenarios", "enqueue,fairness"]
    run = subprocess.Popen(
        ["nohup", sys.executable, *words, "--folder", str(tmp_path)],
        cwd=ROOT,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    until(lambda: bool(started(tmp_path, "producer")))
    run.send_signal(signal.SIGHUP)  # ignored, as nohup has it
    until(lambda: bool(started(tmp_path, "worker")))
    records = set(started(tmp_path, "worker").values())

    run.send_signal(signal.SIGTERM)
    _, said = run.communicate(timeout=60)

    assert run.returncode == 130
    assert said.splitlines()[-1].startswith(f"Cut off. What was found so far is in {tmp_path / 'quick.json'}; ")
    assert "Traceback" not in said
    assert load(tmp_path / "quick.json").median("enqueue.bulk", "dibs")
    assert not started(tmp_path, "worker")
    assert not [path for path in (*records, tmp_path / "servers", *(tmp_path / "stores").iterdir()) if path.exists()]


def test_a_tree_that_does_not_start_whole_leaves_nothing_behind(tmp_path: Path) -> None:
    environment = {"BENCH_ROLE": "worker", "BENCH_URL": str(tmp_path), "BENCH_RECORDS": "", **os.environ}

    with pytest.raises(FileNotFoundError, match="nowhere"):
        Tree([["sleep", "600"], ["nowhere"]], environment=environment, directory=tmp_path, log=tmp_path / "log")

    assert not started(tmp_path, "worker")


def test_a_run_that_is_told_to_end_while_it_kills_kills_all_the_same() -> None:
    class Interrupted:
        kills = 0

        def kill(self) -> None:
            self.kills += 1
            if self.kills == 1:
                raise KeyboardInterrupt

    tree = Interrupted()
    rig = Rig.__new__(Rig)
    rig._trees = [cast("Tree", tree)]

    with pytest.raises(KeyboardInterrupt):
        rig.close()

    assert tree.kills == 2
