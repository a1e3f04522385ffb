"""What the tables of flows tell a broker."""

import sqlite3
from contextlib import closing

import msgspec
import pytest

from dibs.brokers.flows import listing, reading, records, statements
from dibs.brokers.flows.contract import Cause, Count, FlowSummary, LinkedJob
from dibs.brokers.flows.records import FlowRecord, following
from dibs.brokers.flows.table import FlowTable, HoldingFlowTable
from dibs.brokers.tables import schema
from dibs.ledger.job_info import Progress
from dibs.model.flows import InputEnd, Stencil, with_membership
from dibs.model.message import Message
from tests.support.flow_tables import member


@pytest.fixture
def connection():
    with closing(sqlite3.connect(":memory:")) as connection:
        yield connection


@pytest.fixture
def table(connection):
    schema.create(connection)
    return FlowTable(connection)


@pytest.fixture
def holding():
    with closing(sqlite3.connect(":memory:")) as connection:
        yield HoldingFlowTable(connection)


def end(job, state="done", at=2, **more):
    return following(job, state, at, **more)


def jobs(steps):
    return sorted(step.job for step in steps)


def batch(size):
    names = [f"m{number}" for number in range(size)]
    return [*map(member, names), member("total", *names)]


def test_a_job_is_ready_once_when_its_inputs_are_done(table):
    first = table.apply(batch(2))

    halfway = table.apply([end("m1", result=b"1"), end("m1", result=b"9")])
    last = table.apply([end("m0", detail="too large")])

    assert (jobs(first.ready), jobs(first.pending)) == (["m0", "m1"], ["total"])
    assert (halfway.ready, [step.awaited for step in halfway.progressed]) == ([], [1])
    assert (jobs(last.ready), last.before, last.finished_runs) == (
        ["total"],
        {"m0": "released", "total": "pending"},
        [("m0", 1)],
    )
    assert next(table.ends_of(["total"])) == {
        "total": [InputEnd("m0", "done", None, "too large"), InputEnd("m1", "done", b"1")]
    }
    assert table.apply([end("m0")]).ready == []


def test_a_death_stalls_a_long_chain_and_a_replay_continues_it(table):
    chain = [member("0"), *(member(str(number + 1), str(number)) for number in range(1500))]
    table.apply([*chain, member("cleanup", any_end=["1500"])])

    death = table.apply([end("0", "dead", detail="failed: Oops")])
    (told,) = next(table.ends_of(["cleanup"]))["cleanup"]
    replay = table.apply([end("0", "ready")])

    assert (len(death.stalled), jobs(death.ready)) == (1500, ["cleanup"])
    assert {cause for _, cause in death.stalled} == {Cause("0", "task", "failed: Oops")}
    assert told.detail == "dependency: It depends on job 0 (task), which is dead: failed: Oops"
    assert (len(replay.pending), jobs(replay.ready)) == (1500, ["0"])
    assert len(table.unfinished(["1500"])) == 1501
    assert table.unfinished(["cleanup"]) == [("cleanup", "released", 1)]


def test_a_cancel_can_travel_along_a_chain_in_parts(table):
    table.apply([member("0"), *(member(str(number + 1), str(number)) for number in range(5))])

    first = table.apply([end("0", "cancelled")], most_skips=2)
    second = table.apply([end("3", "cancelled")], most_skips=2)

    assert (jobs(first.skipped), jobs(first.overdue)) == (["1", "2"], ["3"])
    assert (jobs(second.skipped), second.overdue) == (["4", "5"], [])


def test_a_cancel_reaches_unfinished_and_stalled_inputs_only(table):
    table.apply([*map(member, "abc"), member("stalled", "b"), member("last", "a", "stalled", "c")])
    table.apply([end("a"), end("b", "dead")])

    assert sorted(job for job, _, _ in table.unfinished(["last", "unknown"])) == ["c", "last", "stalled"]


def test_a_record_without_a_version_does_not_bring_back_a_forgotten_job(table):
    assert table.apply([end("gone"), end("gone", "ready")]).before == {}
    assert table.page("", 1) == []


def test_of_two_fan_outs_only_the_first_has_children(holding):
    def fan_out(child):
        stencil = Stencil()
        stencil.add(child, must_succeed=True)
        parent = with_membership(Message(body=stencil.write(b"{}"), queue="q", id="p", task="t"), "p", 2)
        children = [with_membership(Message(body=b"{}", queue="q", id=child, task="t"), "p", 1)]
        return records.fanned_out(parent, children, 1, with_calls=True), children

    (first, children), (second, _) = fan_out("a"), fan_out("b")

    holding.apply(records.decode(records.encode([first, second, first])))

    assert jobs(holding.page("", 9)) == ["a", "p"]
    assert holding.calls(["a", "b"]) == {"a": children[0]}


def test_a_ready_job_follows_its_inputs_until_it_is_taken(holding):
    holding.apply([member("a"), member("early", any_end=["a"]), member("late", any_end=["a"]), end("a", "dead", 50)])

    (taken,) = holding.take_ready("q", 1)
    replay = holding.apply([end("a", "ready", 60)])

    assert (taken.job, taken.changed, jobs(replay.pending)) == ("early", 50, ["late"])
    assert holding.count_waiting() == {("pending", "q"): 1, ("ready", "q"): 1}


@pytest.mark.parametrize("order", [1, -1])
def test_a_replay_is_noticed_in_either_order_and_a_dump_keeps_the_cleared_expiry(holding, order):
    call = msgspec.msgpack.encode(Message(body=b"{}", queue="q", id="b", expires=5))
    holding.apply([member("a"), msgspec.structs.replace(member("b", "a"), data=call)])
    assert holding.apply([member("a", version=2)]).replayed == []  # a retry

    effects = holding.apply([FlowRecord("a", "f", 3, "dead", 2), member("a", version=4)][::order])
    holding.clear_expiry(holding.waiting_for(effects.replayed))

    ((_, dumped),) = holding.dump(5)
    assert records.read_call(dumped.data).expires is None


def test_results_beyond_the_limit_are_not_read(table, monkeypatch):
    monkeypatch.setattr(reading, "FILLED_BYTES", 3000)
    table.apply([*batch(4), *(end(f"m{number}", result=b"1" * 2000) for number in range(4))])

    ends = next(table.ends_of(["total"]))["total"]

    assert sorted(len(each.result or b"") for each in ends) == [0, 0, 2000, 2000]


def test_large_results_are_read_for_few_jobs_at_a_time(table, monkeypatch):
    monkeypatch.setattr(reading, "FILLED_BYTES", 5000)
    table.apply([member("source"), *(member(name, "source") for name in "abcde"), end("source", result=b"1" * 2000)])

    parts = list(table.ends_of("abcde"))

    assert ["".join(part) for part in parts] == ["ab", "cd", "e"]
    assert {len(each.result) for part in parts for (each,) in part.values()} == {2000}


def test_a_page_of_a_dump_has_few_large_results(holding, monkeypatch):
    monkeypatch.setattr("dibs.brokers.flows.table._PAGE_BYTES", 3000)
    holding.apply([*batch(4), *(end(f"m{number}", result=b"1" * 2000) for number in range(4))])

    assert [[record.job for record in page] for page in holding.dump(100)] == [["m0", "m1"], ["m2", "m3"], ["total"]]


def test_links_count_all_neighbours_and_list_the_dead_ones_first(table):
    table.apply(batch(30))
    table.apply([*(end(f"m{number}") for number in range(29)), end("m29", "dead", detail="crashed")])

    links = table.links("total")

    assert (links.flow, links.cause) == ("f", Cause("m29", "task", "crashed"))
    assert links.waits_for.counts == [Count("task", "dead", 1), Count("task", "done", 29)]
    assert [job.id for job in links.waits_for.first] == ["m29", *(f"m{number}" for number in range(19))]
    assert table.links("m3").needed_by.first == [LinkedJob("total", "task", "dead")]
    assert table.progress(["total"])["total"] == Progress(30, 30, "1 dead")
    assert table.summary() == FlowSummary(stalled_flows=1, stalled_jobs=1, causes=[links.cause])


def test_a_summary_counts_one_namespace(connection, table):
    FlowTable(connection, "shop.").apply(batch(2))

    assert table.summary() == FlowSummary()
    assert FlowTable(connection, "shop.").summary() == FlowSummary(
        unfinished_flows=1, unfinished_jobs=3, pending_jobs=1
    )


def test_a_flow_is_forgotten_in_pages_when_no_job_is_unfinished_or_stalled(connection, table):
    table.apply([*batch(2), end("m0"), end("m1", "dead")])
    assert table.finished(100, 5) == []
    table.apply([end("m1", "cancelled", 7)])
    assert (table.finished(6, 5), table.finished(7, 5)) == ([], ["f"])

    assert [table.forget(["f"], 2), table.forget(table.finished(7, 5), 2)] == [2, 1]

    for name in ("dibs_flows", "dibs_members", "dibs_inputs"):
        assert connection.execute(f"SELECT * FROM {name}").fetchall() == []


def test_a_dump_of_a_half_forgotten_flow_does_not_revive_a_skipped_job(holding):
    holding.apply([*batch(1), end("m0", "cancelled")])

    holding.forget(["f"], 1)

    assert [(record.job, record.state) for page in holding.dump(5) for record in page] == [("total", "cancelled")]


def test_the_end_of_a_member_costs_the_same_in_a_large_flow():
    def instructions(size):
        with closing(sqlite3.connect(":memory:")) as connection:
            table, counted = HoldingFlowTable(connection), []
            table.apply(batch(size))
            connection.set_progress_handler(lambda: counted.append(1), 1)
            table.apply([end(step.job, result=b"1") for step in table.take_ready("q", 5)])
            return len(counted)

    assert instructions(3000) == instructions(10)


def test_only_the_summaries_read_a_whole_table(connection):
    HoldingFlowTable(connection)
    scanning = set()
    for name, text in vars(statements).items():
        if name.isupper() and isinstance(text, str) and text.lstrip().startswith(("SELECT", "WITH", "DELETE")):
            values = [None] * text.count("?") or {"namespace": "", "most": 1}
            plan = connection.execute(f"EXPLAIN QUERY PLAN {text}", values)
            derived = {"json_each", "above", "below", *["edge"] * (") AS edge" in text)}
            derived |= {"held", "listed", "found"} if statements.HELD_UP in text else set()
            scans = [row[3] for row in plan if row[3].startswith("SCAN") and "dibs_members_held_up" not in row[3]]
            if any(scan.split()[1] not in derived for scan in scans):
                scanning.add(name)

    assert scanning == {"SUMMARY", "SOME_CAUSES", "COUNT_STEPS"}


@pytest.mark.parametrize("body", [b"", b"text", records.encode([FlowRecord("a", "f", 1, "lost", 1)])])
def test_an_invalid_message_is_refused(body):
    with pytest.raises(ValueError, match="invalid records"):
        records.decode(body)


@pytest.mark.parametrize("first_batch", [0, 3])
def test_the_former_inputs_of_a_fan_out_outlast_a_dump_and_go_with_the_flow(holding, connection, first_batch):
    fan_out = msgspec.structs.replace(member("parent", "child", version=2), children=(member("child"),))
    history = [member("before"), member("parent", "before"), end("before"), fan_out, end("child"), end("parent")]
    holding.apply(history[:first_batch])
    holding.apply(history[first_batch:])
    copy = HoldingFlowTable(connection)

    for page in holding.dump(1):
        copy.apply(page)
    edges = {each.job: (each.inputs, each.origin) for each in listing.members(connection, "f")}
    copy.forget(["f"], 10)

    assert edges == {"before": (None, None), "parent": ("child", "parent\nbefore"), "child": (None, None)}
    assert connection.execute("SELECT * FROM dibs_inputs").fetchall() == []
