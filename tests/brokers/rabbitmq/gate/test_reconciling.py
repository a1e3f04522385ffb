"""Deployments, paused tasks and ended delays in the leader, around a simulated server."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.decisions import reconciling
from dibs.brokers.rabbitmq.gate.flows import releases as flow_releases
from dibs.brokers.rabbitmq.gate.protocol import EndWaits, PlainAnswer, RevisedJobs, Revision
from dibs.brokers.rabbitmq.ledger.entries import Reconciled
from dibs.brokers.rabbitmq.queues.gate_stamp import Stamp
from dibs.model.diagnostics import Unreconciled
from dibs.model.keys import KEYS, Keys, read_keys, to_header, with_keys
from dibs.model.message import Message
from dibs.model.pauses import PausedTask
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import Catalog, TaskEntry, pack_catalog
from tests.brokers.rabbitmq.gate.flow_simulation import FlowServer, FlowWorker, member
from tests.brokers.rabbitmq.gate.simulation import LIMITED, UNIQUE, transmit

HOURLY = Keys(limit="slow", rate=1, per=3_600_000)
ORDERED = Keys(limit="line", is_ordered=True)
IDS = list("abcde")


class Deployed(FlowWorker):
    """A worker whose task gives these keys to every job."""

    def __init__(self, server, keys, slots=0, queue="q"):
        self.queue = queue
        self.keys, self.checked, self.answers, self.has_plain = keys, [], True, False
        entry = TaskEntry(queue=queue, declaration="")
        if keys is not None:
            entry = replace(entry, declaration=repr(keys), limit_name=keys.limit, is_ordered=keys.is_ordered)
        catalog = pack_catalog(Catalog(tasks={"task": entry}, queues=frozenset("q"), is_complete=True))
        self.member = Registration(started=next(server.numbers), queues=(queue,), catalog=catalog)
        super().__init__(server, slots, None)

    def offer(self):
        return replace(super().offer(), queues=[self.queue], reconciles=True, member=self.member, member_serial=1)

    def read(self):
        inbox, send = self.worker_state.inbox, self.server.reports.ready.append
        for order in map(transmit, self.inbox if self.answers else ()):
            if order.batch:
                send(
                    transmit(
                        RevisedJobs(inbox, "task", {token: self.revise(job) for token, job in order.batch.items()})
                    )
                )
            if order.plain_question:
                send(PlainAnswer(inbox, order.plain_question.round, ["task"], ["task"] * self.has_plain))
        super().read()

    def revise(self, job):
        self.checked.append(job.id)
        if read_keys(job.headers) == self.keys:
            return None
        headers = {name: value for name, value in job.headers.items() if name != KEYS}
        return Revision(headers | ({KEYS: to_header(self.keys)} if self.keys else {}), job.due)


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(reconciling, "BATCH_JOBS", 2)
    with closing(FlowServer()) as server:
        server.run()
        yield server


def enqueue(server, keys, ids=IDS, task="task", **fields):
    for job_id in ids:
        server.enqueue(job_id, keys, task=task, **fields)
    server.run()


def limits(server):
    return {job.keys.limit for job in server.backlog.jobs.values()}


@pytest.mark.parametrize("effects", range(8))
@pytest.mark.parametrize("steps", range(4))
@pytest.mark.parametrize("keys", [None, ORDERED])
def test_each_job_runs_once_and_in_order_wherever_the_leader_dies(server, keys, steps, effects):
    enqueue(server, HOURLY)
    worker = Deployed(server, keys)
    for _ in range(steps):
        server.step()
        worker.read()

    server.step(crash_after=effects)

    server.run(2)
    worker.slots = 1
    server.drain()
    assert server.starts == IDS
    assert len(server.jobs) == 0


def test_a_restart_without_a_change_checks_and_holds_nothing(server):
    worker = Deployed(server, ORDERED)
    enqueue(server, ORDERED)
    server.run(2)
    worker.checked, worker.has_plain, worker.slots = [], True, 1

    server.replace_leader()
    server.run(2)

    assert (worker.checked, worker.ids) == ([], ["a"])


def test_jobs_and_members_of_an_outdated_producer_follow_too(server):
    Deployed(server, LIMITED)
    enqueue(server, LIMITED)
    server.run(1)

    enqueue(server, HOURLY, "xyz")
    server.send(with_keys(member("member"), HOURLY))
    server.run(1)

    assert limits(server) == {"api"}


def test_only_the_newest_code_counts_until_its_worker_stops(server):
    old = Deployed(server, HOURLY)
    canary = Deployed(server, LIMITED)
    enqueue(server, HOURLY)
    server.run(3)
    assert (limits(server), old.checked, canary.checked) == ({"api"}, [], IDS)

    canary.disconnect()
    server.run(3)

    assert (limits(server), old.checked) == ({"slow"}, IDS)


def test_duplicates_of_a_new_unique_key_merge_into_the_oldest(server):
    enqueue(server, HOURLY)
    enqueue(server, UNIQUE, ["new"])

    Deployed(server, UNIQUE)
    server.run(1)
    server.replace_leader()
    server.run(1)

    assert list(server.backlog.tokens) == ["a"]
    assert server.merges == dict.fromkeys([*IDS, "new"], "a")


def test_a_lost_batch_is_sent_again_without_the_job_that_has_started(server):
    enqueue(server, HOURLY)
    worker = Deployed(server, None, slots=1)
    worker.answers = False
    server.run(1)

    worker.answers = True
    server.run(reconciling.RESEND_AFTER)

    assert (worker.ids, worker.checked) == (["a"], IDS[1:])


def test_a_new_order_waits_for_plain_jobs_while_other_work_goes_on(server):
    worker = Deployed(server, ORDERED, slots=2)
    worker.has_plain = True
    enqueue(server, ORDERED, ["new"])
    enqueue(server, LIMITED, ["other"], task="other")
    server.run(3)
    assert server.ask("counts").unreconciled == [Unreconciled(task="task", held_limit="line")]

    old = with_keys(Message(body=b"", queue="q", id="old", task="task"), ORDERED)
    server.jobs.ready.append((old, Stamp("old", "q", 2**62, position=2)))
    server.jobs.is_slow, worker.has_plain = True, False
    server.run(3)
    server.jobs.is_slow = False
    server.drain()

    assert server.starts == ["other", "old", "new"]
    assert server.ask("counts").unreconciled == []


def test_a_new_order_waits_only_for_the_plain_jobs_of_its_own_queue(server):
    first = Deployed(server, ORDERED, slots=1)
    second = Deployed(server, replace(ORDERED, limit="second"), queue="other")
    second.has_plain = True
    enqueue(server, ORDERED, "a")

    server.run(3)

    assert first.ids == ["a"]
    assert server.ask("counts").unreconciled == [Unreconciled(task="task", held_limit="second")]


def test_a_record_for_all_queues_replaces_those_of_single_queues(server):
    for entry in (Reconciled("task", "first", True, "q"), Reconciled("task", "second", True)):
        server.control.add_reconciled(entry)

    assert server.control.find_reconciled("task", "q").declaration == "second"


def test_a_hold_ends_with_its_worker(server):
    worker = Deployed(server, ORDERED)
    worker.has_plain = True
    enqueue(server, ORDERED)

    worker.disconnect()
    server.worker()
    server.drain()

    assert server.starts == IDS


def test_a_paused_task_uses_no_start_and_keeps_its_places(server):
    server.control.pauses = {"task": PausedTask(task="task", since=0)}
    worker = server.worker()
    enqueue(server, HOURLY)
    enqueue(server, HOURLY, ["other"], task="other")
    worker.finish()
    assert server.ask("counts").counts == {}

    server.control.pauses = {}
    server.wait(3_600_000)

    assert server.starts == ["other", "a"]


@pytest.mark.parametrize("is_paused_first", [True, False])
def test_paused_members_leave_room_for_other_flows(server, monkeypatch, is_paused_first):
    monkeypatch.setattr(flow_releases, "WINDOW", 2)
    pauses = {"task": PausedTask(task="task", since=0)}
    server.control.pauses = pauses if is_paused_first else {}
    server.send(*map(member, IDS), replace(member("other"), task="other"))
    server.run()

    server.control.pauses = pauses
    server.worker()
    server.run(3)

    assert server.starts == ["other"]


def test_an_ended_delay_outlasts_the_leader(server):
    enqueue(server, LIMITED, "ab", due=server.now + 1000)
    enqueue(server, LIMITED, "c")

    server.send_question(EndWaits(["a", "c", "unknown"]))
    server.run()

    assert server.answers.pop().retried == ["a"]
    server.replace_leader()
    server.worker()
    server.drain()
    assert server.starts == ["a", "c"]


def test_a_job_goes_to_the_worker_that_has_its_task(server):
    class Old(Deployed):
        def offer(self):
            catalog = pack_catalog(Catalog(tasks={}, queues=frozenset("q"), is_complete=True))
            return replace(super().offer(), member=replace(self.member, catalog=catalog))

    old, new = Old(server, None, slots=5), Deployed(server, LIMITED, slots=1)
    server.run()

    enqueue(server, LIMITED, "a")

    assert (len(old.worker_state.holds), len(new.worker_state.holds)) == (0, 1)


def test_the_own_delay_of_a_paused_task_ends_while_its_pause_stays(server):
    server.control.pauses = {"task": PausedTask(task="task", since=0)}
    server.worker()
    enqueue(server, LIMITED, "a", due=server.now + 3_600_000)

    server.send_question(EndWaits(["a"]))
    server.run()

    assert (server.answers.pop().retried, server.starts) == (["a"], [])
