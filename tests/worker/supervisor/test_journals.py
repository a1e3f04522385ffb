"""The way of a journal's entries through a worker: in batches, and before the checkpoints and outcomes after them."""

import selectors
from contextlib import closing
from types import SimpleNamespace
from unittest import mock

import pytest

from dibs import BrokerUnavailable, Done
from dibs.brokers.contract import Consumer
from dibs.ledger.job_info import Note
from dibs.model import journal
from dibs.model.message import Delivery
from dibs.worker.executor.runs.progress import ProgressSender
from dibs.worker.executor.runs.run_wrapper import ExecutorWatch
from dibs.worker.supervisor import broker_client
from tests.support.waiting import job

JOB = job("a")
HELD = Delivery(message=JOB, receipt=1)
ENTRY = HELD, Note(entries=[b"entry"])


class Executor:
    """Stands in for the socket and the alarms."""

    must_interrupt, lost = False, frozenset()

    def __init__(self, runs):
        self.sent, self.alarms = [], []
        sender = ProgressSender(self, self)
        self.watches = [ExecutorWatch(self, sender, number, JOB) for number in range(runs)]

    def send(self, *frames):
        self.sent.append([frame.note.checkpoint or list(map(kind_of, frame.note.entries)) for frame in frames])

    def set(self, delay, ring):
        self.alarms.append(ring)

    def poll(self):
        pass

    def write(self):
        for watch in self.watches:
            watch.open_journal(JOB, {}).write("words", b"1")
            watch.send_journal()


def kind_of(entry):
    return type(journal.decode(entry)).__name__


def test_one_alarm_and_one_send_serve_all_items_of_all_runs():
    executor = Executor(3)

    for _ in range(2):
        executor.write()
        executor.write()
        (ring,), executor.alarms = executor.alarms, []
        ring()

    assert executor.sent == [[["Opened", "Written"]] * 3, [["Written"]] * 3]


def test_an_executor_sends_the_items_before_a_checkpoint_and_before_the_end():
    executor = Executor(1)

    executor.write()
    executor.watches[0].save(lambda: "header")
    executor.write()
    executor.watches[0].lines()

    assert executor.sent == [[["Opened", "Written"]], ["header"], [["Written"]]]


@pytest.fixture
def client(monkeypatch):
    """A client whose clock stands still, and that has just stored entries."""
    monkeypatch.setattr(broker_client, "time", SimpleNamespace(monotonic=lambda: 1000.0))
    with closing(selectors.DefaultSelector()) as selector:
        made = broker_client.BrokerClient(selector)
        made._consumer, made._is_listening = mock.create_autospec(Consumer, instance=True), True
        made._consumer.timeout.return_value = None
        made.append(*ENTRY)
        made.record()
        made._consumer.reset_mock()
        yield made


def test_the_entries_of_several_executors_wait_for_one_write(client):
    client.scheduling = SimpleNamespace(due=2000.0)
    for _ in range(3):
        client.append(*ENTRY)
        client.record()
    assert client.timeout() == pytest.approx(0.04)

    broker_client.time.monotonic = lambda: 1000.05
    client.record()

    assert client._consumer.note.call_args_list == [mock.call([ENTRY] * 3)]


@pytest.mark.parametrize("later", ["note", "save", "settle", "exchange"])
def test_entries_go_first_however_early_that_is(client, later):
    client.append(*ENTRY)

    if later in {"settle", "exchange"}:
        client.end(HELD, Done())
    {
        "note": lambda: client.note([(HELD, Note(checkpoint="a"))]),
        "save": lambda: client.save(HELD),
        "settle": client.record,
        "exchange": lambda: client.receive(1),
    }[later]()

    first, second, *_ = client._consumer.method_calls
    assert (first, second[0]) == (mock.call.note([ENTRY]), later)


def test_entries_that_the_broker_refuses_are_kept_and_hold_back_the_outcome(client):
    client._consumer.note.side_effect = [BrokerUnavailable("down"), None]
    client._is_listening = False
    client.append(*ENTRY)
    client.end(HELD, Done())

    client.record()
    client.pause.reset()
    client.record()

    assert client._consumer.method_calls == [*[mock.call.note([ENTRY])] * 2, mock.call.settle([(HELD, Done())])]
