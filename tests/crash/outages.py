"""What must hold after an outage of RabbitMQ: jobs are done, logs are short, and errors came in time."""

import contextlib
import re
import time
from collections.abc import Iterator

import pika
from pika.adapters.blocking_connection import BlockingChannel

from dibs.errors import BrokerBusy, BrokerUnavailable, HandoverUncertain
from tests.crash.conftest import Stage
from tests.support.load import Load
from tests.support.rabbit_node import Node
from tests.support.waiting import until
from tests.support.workers import Worker, is_alive
from tests.support.worlds import MemoryWorld

#: Lines that a worker may say of one outage: two connections are lost and come back, and what is settled late.
CALM = 12
#: `handover_timeout` of an impatient producer, and what an error may come later on a busy machine, in seconds.
TIMEOUT, SLACK = 3.0, 15.0


class Behind(MemoryWorld):
    """A broker at some URL; its queues are left to the node, which ends with the test run."""

    name = "rabbitmq"

    def __init__(self, url: str) -> None:
        self.url = url


@contextlib.contextmanager
def operator(node: Node) -> Iterator[BlockingChannel]:
    """A plain pika channel, past dibs and past any proxy."""
    with contextlib.closing(pika.BlockingConnection(pika.URLParameters(f"{node.url}%2f"))) as connection:
        yield connection.channel()


def done(stage: Stage) -> set[str]:
    """Return the keys of the jobs that were done."""
    return {event.key for event in stage.events("end")}


def are_done(stage, keys, *, within):
    """Wait until all of these were done, and tell whether that happened in time."""
    with contextlib.suppress(AssertionError):
        until(lambda: keys <= done(stage) or time.sleep(0.1), within=within)  # reading the evidence is expensive
    return keys <= done(stage)


def assert_done(stage: Stage, keys: set[str]) -> None:
    """Wait until all of these were done."""
    assert are_done(stage, keys, within=60.0), f"not done: {sorted(keys - done(stage))}"


def told(log: str) -> list[str]:
    """Return what a worker said beyond its start and what its tasks did."""
    usual = ("worker ready", "job will be tried again", "job set aside", "is used as it is")
    entries = re.split(r"\n(?! )", log.strip())  # a task's traceback is indented below its entry
    return [entry for entry in entries if not any(text in entry for text in usual)]


def assert_calm(worker: Worker, *, outages: int = 1) -> None:
    """Assert that a worker is the same process still, and that its log is short and tells no secrets."""
    assert is_alive(worker.pid)
    assert not [entry for entry in told(worker.log) if "Traceback" in entry]
    assert "guest:guest" not in worker.log
    assert len(told(worker.log)) <= CALM * outages


def assert_told_in_time(load: Load) -> None:
    """Assert that each error of a producer was one of those that say what to do, and came in time."""
    assert {type(error) for error in load.errors} <= {BrokerUnavailable, BrokerBusy, HandoverUncertain}
    assert all(error.ids for error in load.errors if isinstance(error, HandoverUncertain))
    assert not any("guest:guest" in str(error) for error in load.errors)
    assert load.longest_call < TIMEOUT + SLACK
