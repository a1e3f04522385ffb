"""The progress of nested fan-outs, against a count of all jobs below them."""

import random
import sqlite3
from contextlib import closing

from dibs import Progress
from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.flows.table import HoldingFlowTable
from tests.brokers.flows.model import fan_out
from tests.support.flow_tables import new_table


def test_progress_counts_all_jobs_below_also_in_a_dump_that_a_record_overtakes():
    for seed in range(15):
        dice, known, ended = random.Random(seed), {"r0", "r1"}, set()
        with new_table() as table:
            table.apply([fan_out("r", sorted(known))])
            while ready := [step for step in table.page("r", 99) if step.state == "ready"]:
                step, dump = dice.choice(ready), list(table.dump(3))
                if step.has_fanned_out or len(step.job) > 3 or dice.random() < 0.4:
                    record = FlowRecord(step.job, "f", 3, "done", 2)
                    ended.add(step.job)
                else:
                    record = fan_out(step.job, [f"{step.job}0", f"{step.job}1"])
                    known.update(child.job for child in record.children)

                table.apply([record])

                below = {
                    job: {name for name in known - {job} if name.startswith(job)} for job in {"r", *known} - ended
                }
                wanted = {job: Progress(len(jobs & ended), len(jobs)) for job, jobs in below.items()}
                assert table.progress(below) == wanted, seed
                with new_table() as successor:
                    for page in [[record], *dump]:
                        successor.apply(page)
                    assert successor.progress(below) == wanted, seed


def test_a_fan_out_counts_although_its_parent_ends_in_the_same_batch():
    with new_table() as table:
        table.apply([fan_out("root", ["outer", "other"]), fan_out("outer", ["inner"])])

        ends = [FlowRecord(job, "f", 3, "done", 2) for job in ("leaf", "inner", "outer")]
        table.apply([fan_out("inner", ["leaf"]), *ends])

        assert table.progress(["root"]) == {"root": Progress(3, 4)}


def test_deep_nesting_needs_no_recursion():
    with new_table() as table:
        table.apply([fan_out(str(level), [str(level + 1)]) for level in range(2000)])

        assert table.progress(["0", "1990"]) == {"0": Progress(0, 2000), "1990": Progress(0, 10)}
        assert sorted(table.with_outer_fan_outs(["2"])) == ["0", "1", "2"]


def test_a_nested_fan_out_and_a_read_cost_the_same_among_many_children():
    def instructions(size):
        with closing(sqlite3.connect(":memory:")) as connection:
            table, counted = HoldingFlowTable(connection), []
            table.apply([fan_out("root", [f"m{number}" for number in range(size)])])
            connection.set_progress_handler(lambda: counted.append(1), 1)
            table.apply([fan_out("m1", ["child"])])
            assert table.progress(table.with_outer_fan_outs(["m1"]))["root"] == Progress(0, size + 1)
            return len(counted)

    assert instructions(3000) == instructions(10)
