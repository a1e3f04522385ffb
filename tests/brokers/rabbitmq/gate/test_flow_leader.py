"""The leader's decisions about flows, around a simulated server."""

import random
from contextlib import closing

import msgspec
import pytest

from dibs.brokers.flows import records
from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.rabbitmq.gate.flows import reader as flow_reader
from dibs.brokers.rabbitmq.gate.flows import releases as flow_releases
from dibs.brokers.rabbitmq.gate.flows import state as flow_state
from dibs.brokers.rabbitmq.gate.protocol import Barrier, LogPart
from dibs.brokers.rabbitmq.ledger.entries import Awaiting, Dropped, Settled
from dibs.ledger.job_info import Progress
from dibs.model.flows import problem_of
from dibs.model.keys import with_keys
from tests.brokers.rabbitmq.gate.flow_simulation import FlowServer, member
from tests.brokers.rabbitmq.gate.simulation import SKIPPING, Worker


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(flow_state, "SNAPSHOT_AFTER", 10)
    monkeypatch.setattr(flow_state, "SLICE", 3)
    with closing(FlowServer()) as server:
        yield server


def batch(count, flow="flow"):
    ids = [f"{flow}{number}" for number in range(count)]
    return [*(member(each, flow=flow) for each in ids), member(flow, ids, flow=flow)]


def kill(server, worker):
    worker.disconnect()
    server.run(1)


def test_a_callback_starts_after_its_inputs_with_their_results(server):
    worker = server.worker(9)
    server.send(*batch(7))
    server.run()
    assert sorted(worker.ids) == [f"flow{number}" for number in range(7)]

    worker.finish(result=b"5")
    server.run()

    assert [job.message.json()["args"] for job in worker.jobs.values()] == [[5] * 7]
    assert server.shown("flow") == "ready"


def test_a_new_leader_starts_no_member_that_runs_or_has_ended(server):
    first = server.worker(2)
    server.send(*batch(5))
    server.run()
    first.finish()
    server.run(3)

    server.replace_leader()
    second = server.worker(9)
    server.run(1)

    assert (len(first.ids), len(second.ids)) == (2, 1)
    assert len(server.starts) == len(set(server.starts)) == 5


def test_a_member_whose_worker_died_after_its_record_does_not_run_again(server):
    first = server.worker()
    server.send(member("a"))
    server.run()
    server.worker()
    server.prefetch = 0  # the log lags behind the reports

    first.record()
    kill(server, first)
    server.prefetch = 100
    server.run(1)

    assert server.starts == ["a"]


def test_lost_workers_are_counted_across_snapshots_and_leaders(server):
    server.send(member("a"))
    for ticks in (3, 12, 3):
        worker = server.worker()
        server.run(1)
        kill(server, worker)
        server.run(ticks)
        server.replace_leader()

    worker = server.worker()
    server.run(1)

    assert worker.message("a").returns == 3


def test_a_move_gets_no_member_and_members_do_not_hold_up_its_jobs(server):
    server.send(member("a", priority=9))
    server.run()
    server.enqueue("limited")
    move = Worker(server, 2, "ready")

    server.run(1)

    assert move.ids == ["limited"]
    assert server.ask("counts").counts == {"q": 1}


@pytest.mark.parametrize("is_running", [False, True])
def test_a_unique_member_shares_its_key_but_no_call_is_merged_into_it(server, is_running):
    worker = server.worker(2 * is_running)
    server.send(with_keys(member("a"), SKIPPING))
    server.run()

    server.enqueue("call", SKIPPING)
    server.run()
    worker.slots = 2
    worker.report()
    server.run()
    held = worker.ids
    server.drain()

    assert (len(held), sorted(server.done), server.merges) == (1, ["a", "call"], {})


def test_a_delay_counts_from_the_last_input_whatever_the_leader(server):
    worker = server.worker()
    server.send(member("a"), member("b", ["a"], delay=60_000))
    server.run()
    ended = server.now
    worker.finish()
    server.run()

    server.now += 50_000
    server.replace_leader()
    server.run(1)
    early = worker.ids
    server.now += 10_000
    server.run()

    assert (early, worker.message("b").due) == ([], ended + 60_000)


@pytest.mark.parametrize("skew", [0, 60_000])
def test_a_released_job_waits_for_a_worker_since_the_end_of_its_last_input(server, skew):
    worker = server.worker()
    server.send(member("a"), member("b", ["a"]))
    server.run()
    server.now += 50_000
    ended = server.now

    server.write(records.ended(worker.message("a"), "done", ended + skew, result=b"1"))
    worker.finish()
    server.run()

    assert ended <= (worker.message("b").due or 0) <= server.now


def test_only_a_window_of_due_members_is_in_memory_but_all_are_counted_and_purged(server, monkeypatch):
    monkeypatch.setattr(flow_releases, "WINDOW", 4)
    monkeypatch.setattr(flow_releases, "_PAGE", 2)
    monkeypatch.setattr(flow_releases, "_STEP_JOBS", 2)
    server.send(*(member(f"late{number}", due=2**50) for number in range(6)), *batch(11))
    server.run()
    assert (len(server.backlog.jobs), server.ask("counts").counts) == (6 + 4, {"q": 11})

    purge = server.worker(100, takes="ready")
    server.run(1)

    assert sorted(purge.ids) == sorted(f"flow{number}" for number in range(11))


def test_the_children_of_a_second_fan_out_are_dropped_but_not_those_of_a_duplicate(server):
    first = [member(f"first{number}") for number in range(5)]
    server.send(member("a"))

    server.fan_out("a", *first)
    server.fan_out("a", member("second"))
    server.fan_out("a", *first)
    server.worker(9)
    server.drain()

    assert sorted(server.done) == [child.id for child in first]
    assert [entry.ids for entry in server.ledger if isinstance(entry, Dropped)] == [["second"]]


def test_a_cancel_ends_the_waiting_inputs_and_asks_for_the_running_one_to_stop(server):
    worker = server.worker()
    server.send(*batch(3), member("next", ["flow"]))
    server.run()

    server.request_cancel("flow")
    server.run()
    assert set(server.control.cancels) == {"flow", "flow0"}
    assert [token for order in worker.orders for token in order.cancelled][:1] == list(worker.jobs)
    server.replace_leader()
    kill(server, worker)
    server.worker()
    server.drain()

    assert server.starts == ["flow0"]
    assert {server.shown(each) for each in ("flow0", "flow1", "flow2", "flow", "next")} == {"cancelled"}


def test_a_cancel_that_overtakes_its_flow_still_counts(server):
    server.worker()
    server.request_cancel("flow")
    server.run()

    server.send(*batch(7))
    server.drain()

    assert len(server.starts) <= 1
    assert server.shown("flow") == "cancelled"


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize(("action", "wanted"), [("replay", "pending"), ("drop", "cancelled")])
def test_the_ledger_shows_what_became_of_a_stalled_job(server, monkeypatch, is_replaced, action, wanted):
    monkeypatch.setattr(flow_state, "SLICE", 100)
    worker = server.worker()
    server.send(*batch(1))
    server.run()
    letter = worker.message("flow0")
    worker.finish("dead", None)
    server.run()
    assert server.shown("flow") == "dead"

    server.replay(letter) if action == "replay" else server.write(records.ended(letter, "cancelled", server.now))
    if is_replaced:
        server.replace_leader()
    server.run(1)

    assert server.shown("flow") == wanted


def test_progress_is_written_in_intervals_and_reaches_its_last_value(server):
    worker = server.worker()
    server.send(*batch(21))
    server.step()
    while len(server.done) < 20:
        worker.read()
        worker.finish()
        server.step()

    server.run()

    written = [entry.progress for entry in server.ledger if isinstance(entry, Awaiting)]
    assert len(written) <= 3
    assert msgspec.json.decode(written[-1], type=Progress) == Progress(20, 21)


@pytest.mark.parametrize(
    ("result", "cause"),
    [(None, "has none"), (b'"%b"' % (b"x" * 300_000), "at most 280000")],
    ids=["missing", "large"],
)
def test_a_job_that_cannot_get_its_arguments_tells_its_worker_why(server, result, cause):
    server.size_limit = 280_000
    worker = server.worker()
    server.send(*batch(1), member("next", ["flow"]))
    server.run()

    worker.finish(result=result)
    server.run()
    server.replace_leader()
    server.run(1)

    assert worker.ids == ["flow"]
    assert cause in problem_of(worker.message("flow"))
    assert len(worker.message("flow").body) < 1000


@pytest.mark.parametrize("body", [b"", b"text", records.encode([FlowRecord("a", "flow", 1, "ready", 0, b"no call")])])
def test_an_invalid_message_is_logged_and_stops_no_flow(server, caplog, body):
    server.log.ready.append(body)
    server.send(member("b"))
    server.worker()

    server.drain()

    assert server.done == ["b"]
    assert "A message in the log of flows is invalid" in caplog.text


def test_a_snapshot_replaces_the_log_in_parts_that_are_smaller_than_one_job(server, monkeypatch):
    monkeypatch.setattr(flow_reader, "PART_BYTES", 500)
    padding = random.Random(1).randbytes(2000).hex()
    server.send(member("a", padding=padding), member("b", ["a"]))

    server.run(11)
    assert all(isinstance(part, LogPart) and len(part.data) <= 500 for part in server.log.held.values())
    server.replace_leader()
    worker = server.worker()
    server.run(1)

    assert worker.message("a").json()["args"] == [padding]


def test_a_finished_flow_recognises_a_resend_and_is_forgotten_later(server):
    flow = batch(2)
    server.worker()
    server.send(*flow)
    server.drain()
    server.run(11)
    server.send(*flow)
    server.run(1)
    assert len(server.starts) == 3

    server.now += flow_state.REMEMBER
    server.replace_leader()
    server.run(11)

    assert (len(server.log), server.leader.flows.table.count_steps(), len(server.backlog.jobs)) == (0, 0, 0)


@pytest.mark.parametrize("has_ended", [False, True])
def test_an_id_of_another_flow_is_a_new_job_across_snapshots_and_leaders(server, has_ended):
    monday = server.worker()
    server.send(member("a", flow="monday"), member("monday", ["a"], flow="monday"))
    server.run()
    if has_ended:
        monday.finish(result=b"1")
        server.run()

    tuesday = server.worker()
    server.send(member("a", flow="tuesday"), member("tuesday", ["a"], flow="tuesday"))
    server.run(11)
    server.replace_leader()
    server.run(1)
    tuesday.finish(result=b"2")
    server.run()
    if not has_ended:
        monday.finish(result=b"1")
        server.run()

    assert (monday.message("monday").json()["args"], tuesday.message("tuesday").json()["args"]) == ([1], [2])
    assert server.starts.count("a") == 2


def test_a_fan_out_that_repeats_an_id_of_its_flow_is_refused_by_every_leader(server):
    server.send(member("taken"), member("parent"))
    server.fan_out("parent", member("taken"), member("fresh"))
    server.run()

    server.replace_leader()
    worker = server.worker(9)
    server.run(1)

    assert sorted(worker.ids) == ["parent", "taken"]
    assert "already has a job with the id 'taken'" in problem_of(worker.message("parent"))


def test_nested_fan_outs_end_without_a_worker(server):
    for level in range(250):
        server.fan_out(str(level), member(str(level + 1)))
    server.run()

    server.write(records.ended(member("250"), "done", server.now, result=b"7"))
    server.run()
    server.replace_leader()
    server.run()

    results = [each.result for each in server.ledger if isinstance(each, Settled) and each.id == "0"]
    assert results == [b"[" * 250 + b"7" + b"]" * 250]


def test_a_small_flow_overtakes_a_large_one_but_a_second_fan_out_does_not(server):
    worker = server.worker(99)
    server.run()

    server.fan_out("parent", *(member(f"first{number}") for number in range(30)))
    server.fan_out("parent", member("second"))
    server.send(member("small", flow="small"))
    server.step()
    worker.read()

    assert "small" in worker.ids
    assert len(worker.ids) < 10
    assert server.ask("counts").pending == {"q": 1}
    assert len(worker.ids) == 31


@pytest.mark.parametrize("steps", range(1, 14, 3))
def test_a_cancel_in_batches_starts_no_member_and_lets_other_flows_pass(server, monkeypatch, steps):
    monkeypatch.setattr(flow_releases, "WINDOW", 4)
    monkeypatch.setattr(flow_releases, "_PAGE", 2)
    flow = batch(40)
    server.send(*flow)
    server.run()
    worker = server.worker(99)

    server.request_cancel("flow")
    server.send(member("other", flow="other"))
    server.step()
    assert server.shown("flow39") != "cancelled"
    for _ in range(steps):
        worker.read()
        server.step()
    server.replace_leader()
    server.run(1)

    assert server.starts == ["other"]
    assert {server.shown(each.id) for each in flow} == {"cancelled"}


def test_a_cancel_reaches_the_children_of_a_fan_out_that_is_half_read(server):
    server.send(member("parent"))
    server.run()
    server.fan_out("parent", *(member(str(number)) for number in range(30)))
    server.step()
    server.step()

    server.request_cancel("parent")
    server.run()

    assert server.ask("summary").summary.unfinished_jobs == 0


def test_a_released_cleanup_keeps_its_arguments_after_a_replay_and_a_takeover(server):
    first = server.worker()
    server.send(member("a"), member("cleanup", ["a"], must_succeed=False))
    server.run()
    first.finish("dead", None)
    server.run()

    server.replay(member("a"))
    server.replace_leader()
    second = server.worker(2)
    kill(server, first)

    assert sorted(second.ids) == ["a", "cleanup"]
    assert second.message("cleanup").body == first.message("cleanup").body


def test_a_cancel_travels_down_a_long_chain_in_several_steps(server):
    server.send(member("0"), *(member(str(number + 1), [str(number)]) for number in range(30)))
    server.run()

    server.request_cancel("0")
    server.step()
    assert server.leader.flows.summary().pending_jobs > 10
    server.run()

    assert {server.shown(str(number)) for number in range(31)} == {"cancelled"}


@pytest.mark.parametrize("ticks", [0, 11])
def test_a_replay_clears_the_expiry_of_dependents_for_every_leader(server, ticks):
    worker = server.worker()
    server.send(member("a"), member("b", ["a"], expires=server.now))
    server.run()
    worker.finish("dead", None)
    server.run(ticks)

    server.replay(member("a"))
    server.run(ticks)
    server.replace_leader()
    server.run(1)
    worker.finish()
    server.run()

    assert worker.message("b").expires is None


def test_a_log_that_is_longer_than_the_prefetch_is_read_before_a_job_starts(server, monkeypatch):
    monkeypatch.setattr(flow_state, "MAX_HELD", 8)
    monkeypatch.setattr(flow_state, "SLICE", 100)
    monkeypatch.setattr(flow_reader, "PART_BYTES", 100)
    server.prefetch = 10
    server.send(*batch(1))
    server.run(11)  # its snapshot has several parts
    members = [member(str(number), flow=str(number)) for number in range(12)]
    for each in members[:6]:
        server.log.ready.appendleft(records.encode(records.enqueued([each], 0, with_calls=True)))
    for each in members:
        server.write(records.ended(each, "done", server.now))
    monkeypatch.setattr(flow_reader, "PART_BYTES", 10_000)

    server.replace_leader()
    server.worker(20)
    server.drain()

    assert server.starts == ["flow0", "flow"]


def test_a_barrier_that_a_snapshot_replaces_is_not_acknowledged_again(server):
    server.run()
    flows = server.leader.flows
    flows.on_log(97, Barrier("former"))
    flows.on_log(98, records.encode([]))
    flows.on_log(99, Barrier("former"))
    flows.read(server.now)
    for _ in range(flow_state.SNAPSHOT_AFTER):
        flows.tick()

    step = flows.take_step(server.now)

    assert (step.snapshot.tag, step.spent) == (98, [99])


def test_redeliveries_cause_a_snapshot_before_a_policys_delivery_limit(server):
    server.send(member("a"))
    server.run()
    flows = server.leader.flows

    flows.on_log(99, records.encode([]), redeliveries=5)

    assert flows.take_step(server.now).snapshot is not None


@pytest.mark.parametrize("seed", range(4))
def test_flows_survive_crashes_at_any_point_and_no_recorded_job_runs_again(server, monkeypatch, seed):
    monkeypatch.setattr(flow_state, "MIN_HELD", 6)
    monkeypatch.setattr(flow_state, "REMEMBER", 300)
    monkeypatch.setattr(flow_state, "SLICE", 20)
    monkeypatch.setattr(flow_reader, "PART_BYTES", 400)
    chance, inputs = random.Random(seed), {}
    workers = [server.worker(2) for _ in range(3)]
    for number in range(1500):
        worker, roll, started, done = chance.choice(workers), chance.random(), len(server.starts), set(server.done)
        if roll < 0.02:
            flow = batch(chance.randrange(1, 4), f"f{number}-")
            inputs |= {each.id: set() for each in flow} | {flow[-1].id: {each.id for each in flow[:-1]}}
            server.send(*flow)
        elif roll < 0.03:
            worker.disconnect()
            workers[workers.index(worker)] = server.worker(2)
        elif roll < 0.04:
            server.step(crash_after=chance.randrange(6))
        else:
            chance.choices([server.step, worker.read, worker.finish, server.leader.tick], [20, 20, 4, 1])[0]()
        assert all(job not in done and inputs[job] <= done for job in server.starts[started:])

    server.run(3)
    server.drain()

    assert sorted(server.done) == sorted(inputs)
