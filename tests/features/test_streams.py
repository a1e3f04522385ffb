"""Streams with real workers that are killed, stopped and cut off."""

import signal

import pytest

from dibs import JobFailed
from dibs.model.journal import decode
from tests.features.lost_workers import PORT
from tests.features.stream_workers import assert_counted, await_run, stage_fixture  # noqa: F401
from tests.support.proxy import Proxy
from tests.support.streams import Follower, read
from tests.support.waiting import TIMEOUT, until

ON_SERVERS = pytest.mark.parametrize("shared_world", ["postgres", "rabbitmq"], indirect=True)


def test_readers_end_with_the_last_run_after_a_kill_and_a_stop(stage):
    calls = [("script", "same", "ab.", "abc"), ("ascript", "less", "ab.", "X"), ("limited", "nothing", "ab.", "")]
    readers = [Follower(stage.enqueue(*call)) for call in calls]
    counter = Follower(stage.enqueue("counting", "count"))
    first = stage.start_worker()
    for reader in readers:
        reader.await_items("a", "b")
    await_run(counter, 1)

    first.kill()
    second = stage.start_worker()
    assert [reader.finish() for reader in readers] == [list("abc"), ["X"], []]
    await_run(counter, 2)
    second.signal(signal.SIGTERM)
    assert second.wait() == 0
    counter.reconnect()
    stage.tell("end")
    stage.start_worker()

    assert_counted(counter)
    assert [chunk for chunk in readers[0].chunks if chunk[0] + len(chunk[1]) > 2] == [(2, ["c"])]
    with pytest.raises(JobFailed, match=r"copy_context\(\)\.run"):
        stage.enqueue("threaded").result(TIMEOUT)
    crashing = Follower(stage.enqueue("script", "crash", "ab.!", ""))
    crashing.await_items("a", "b")
    stage.tell(1)
    assert crashing.finish() == []


def test_a_last_run_that_crashes_before_it_writes_leaves_no_items(stage):
    stage.start_worker()
    job = stage.app.tasks["brittle"].enqueue("silent", "ab?", ".!")
    reader = Follower(job)
    reader.await_items("a", "b")
    stage.await_events("start", 2)
    until(lambda: len({decode(entry).run for entry in stage.app.broker.ledger.journal(job.id)}) == 2)

    stage.tell(2)

    assert (reader.finish(), job.status()) == ([], "dead")


@ON_SERVERS
def test_an_outage_fails_no_writer_and_repeats_no_job(stage, shared_world):
    with Proxy(int(PORT.search(shared_world.url)[0])) as proxy:
        stage.start_worker(PORT.sub(str(proxy.port), shared_world.url))
        readers = [Follower(stage.enqueue(task, task, "ab.cd")) for task in ("script", "limited")]
        for reader in readers:
            reader.await_items("a", "b")

        proxy.refuse()
        proxy.cut()
        stage.tell(1)
        stage.await_events("end", 2)
        proxy.accept()

        assert readers[0].finish() == read(readers[0].job) == list("abcd")
        assert readers[1].finish() == list("abcd")
        assert stage.count("start") == 2
