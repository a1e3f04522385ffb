"""The tables of flows on PostgreSQL, whose statements are partly replaced."""

import sqlite3
from contextlib import closing

import pytest

from dibs.brokers.flows import records
from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.flows.table import FlowTable
from dibs.brokers.tables import schema
from tests.brokers.flows.model import batches, fan_out, random_records
from tests.brokers.postgres.clerks import new_clerk_fixture  # noqa: F401

TABLES = ["dibs.dibs_flows", "dibs.dibs_members", "dibs.dibs_inputs"]


def batch(flow, size):
    members = [FlowRecord(f"{flow}{number}", flow, 1, "ready", 1, task="t") for number in range(size)]
    return [
        *members,
        FlowRecord(flow, flow, 1, "pending", 1, inputs=tuple((each.job, True, True) for each in members)),
    ]


def in_order(effects):
    lists = {name: getattr(effects, name) for name in effects.__slots__}
    return {name: each if isinstance(each, dict) else sorted(each, key=repr) for name, each in lists.items()}


def answers(table, jobs):
    ends = {job: sorted(each, key=repr) for job, each in next(table.ends_of(jobs)).items()}
    reach = [table.reach(change, jobs[2:5]) for change in ("cancel", "purge", "drop", "replay")]
    walks = sorted(table.unfinished(jobs[-2:])), sorted(table.waiting_for(jobs[:2])), table.awaited(jobs[-1])
    return ends, reach, walks, table.links(jobs[5]), table.summary(is_thorough=True)


def test_random_flows_have_the_same_effects_and_answers_as_on_sqlite(new_clerk):
    clerk = new_clerk()
    with closing(sqlite3.connect(":memory:")) as reference:
        schema.create(reference)
        table, other = FlowTable(clerk.connection), FlowTable(reference)

        for seed in range(25):
            with clerk.changing():
                for each in batches(random_records(seed), seed):
                    assert in_order(table.apply(each)) == in_order(other.apply(each)), seed
                jobs = [f"{seed}-{number}" for number in range(10)]
                assert answers(table, jobs) == answers(other, jobs), seed

        assert table.page("", 1000) == other.page("", 1000)


def test_a_batch_of_ends_takes_as_many_statements_as_one_end(new_clerk):
    clerk = new_clerk()
    connection, table = clerk.connection, FlowTable(clerk.connection)
    with clerk.changing():
        table.apply(batch("a", 300))

    def traffic(numbers):
        before = connection.round_trips, connection.statements
        with clerk.changing():
            table.apply([records.following(f"a{number}", "done", 2, result=b"1") for number in numbers])
        return connection.round_trips - before[0], connection.statements - before[1]

    assert traffic(range(1)) == traffic(range(1, 200)) == (4, 8)


def test_a_failure_travels_down_a_long_flow_in_few_round_trips(new_clerk):
    clerk = new_clerk()
    table = FlowTable(clerk.connection)
    ladder = [tuple((str(name), True, False) for name in range(number)[-2:]) for number in range(2000)]
    with clerk.changing():
        table.apply([FlowRecord(str(job), "f", 1, "pending", 1, inputs=inputs) for job, inputs in enumerate(ladder)])
    before = clerk.connection.round_trips

    with clerk.changing():
        effects = table.apply([records.following("0", "dead", 2)])

    assert [cause.id for _, cause in effects.stalled] == ["0"] * 1999
    assert clerk.connection.round_trips - before < 60


@pytest.mark.parametrize("is_analyzed", [False, True])
def test_no_statement_reads_other_members_whatever_the_statistics_say(postgres_world, new_clerk, is_analyzed):
    clerk = new_clerk()
    table = FlowTable(clerk.connection)
    for name in TABLES:
        postgres_world.sql(f"ALTER TABLE {name} SET (autovacuum_enabled = off)")
    postgres_world.sql(f"VACUUM ANALYZE {', '.join(TABLES)}")
    with clerk.changing():
        table.apply([fan_out("large", [f"large{number}" for number in range(1500)], flow="large")])
    if is_analyzed:
        postgres_world.sql(f"ANALYZE {', '.join(TABLES)}")
    steps = {
        "enqueue": lambda: table.apply(batch("small", 2)),
        "end in the large flow": lambda: table.apply([records.following("large7", "done", 2)]),
        "links in the large flow": lambda: table.links("large7"),
        "inputs": lambda: table.awaited("small"),
        "reach": lambda: table.reach("cancel", ["large8"]),
        "dependents": lambda: table.waiting_for(["large8"]),
        "mark": lambda: table.mark_cancelled(["large"]),
        "nested fan-out": lambda: table.apply([fan_out("large9", ["child"], flow="large")]),
        "progress": lambda: table.progress(["large"]),
        "stall": lambda: table.apply([records.following(job, "dead", 2) for job in ("small0", "small1")]),
        "links": lambda: table.links("small"),
        "summary": table.summary,
        "release": lambda: table.apply([records.following(job, "done", 2) for job in ("small0", "small1")]),
        "ends": lambda: next(table.ends_of(["small"])),
        "finish": lambda: table.apply([records.following("small", "done", 2)]),
        "forget": lambda: table.forget(table.finished(2, 10), 10),
    }

    costs = {name: clerk.work(action) for name, action in steps.items()}

    assert {name: cost for name, cost in costs.items() if cost > 200} == {}
    assert table.links("small") is None
