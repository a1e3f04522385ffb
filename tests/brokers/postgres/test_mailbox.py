"""What a consumer's thread and its owner pass to each other after an error or the end of a lease."""

import math
import time
from contextlib import closing

import pytest

from dibs.brokers.postgres.consumer.mailbox import Mailbox, Requests
from dibs.errors import BrokerBusy
from dibs.model.headers import CHECKPOINT
from dibs.model.message import Delivery
from dibs.outcome import Done
from tests.support.waiting import job


@pytest.fixture
def mailbox():
    with closing(Mailbox()) as made, closing(made):  # for the owner and for the thread
        yield made


def deliveries(count, **fields):
    return [Delivery(message=job("a", **fields), receipt=(seq, 1)) for seq in range(count)]


def test_an_error_that_ended_during_the_callers_pause_causes_no_further_pause(mailbox):
    for _incident in range(2):
        mailbox.fail(BrokerBusy("first"))
        mailbox.answer(0, frozenset(), may_have_work=False)
        with pytest.raises(BrokerBusy, match="first"):
            mailbox.take(1)

        mailbox.fail(BrokerBusy("again"))
        mailbox.answer(0, frozenset(), may_have_work=False)

        assert mailbox.take(1) == []


@pytest.mark.parametrize("outage", [None, BrokerBusy("no connection")], ids=["connected", "outage"])
def test_the_requests_of_failed_turns_are_kept_ahead_of_newer_ones(mailbox, outage):
    held = deliveries(4, headers={CHECKPOINT: "{}"})
    requests, starts, saves = Requests(polls_scheduler=True), [], []
    mailbox.outage = outage

    for turn in held[:2], held[2:], []:
        for delivery in turn:
            starts.append((delivery, mailbox.post_start(delivery)))
            saves.append(mailbox.post_save(delivery))
            mailbox.post(outcomes=[(delivery, Done())])
        requests = mailbox.collect(unfinished=requests)

    assert list(requests.outcomes) == [(delivery, Done()) for delivery in held]
    assert [delivery for delivery, _ in requests.notes] == held
    assert (requests.starts, requests.saves, requests.polls_scheduler) == (starts, saves, True)


def test_no_claimed_job_starts_between_the_end_of_the_lease_and_its_renewal(mailbox):
    running, waiting = deliveries(2)
    mailbox.put([running])
    mailbox.take(1)
    mailbox.put([waiting])

    mailbox.renew(time.monotonic() - 0.001)

    assert (mailbox.take(1), mailbox.lost()) == ([], (running,))
    mailbox.renew(math.inf)
    assert (mailbox.take(1), mailbox.lost()) == ([waiting], ())


def test_a_job_that_the_server_has_requeued_is_lost_or_never_starts(mailbox):
    running, lost, waiting, dropped = deliveries(4)
    mailbox.put([running, lost])
    mailbox.take(2)
    mailbox.put([waiting, dropped])

    mailbox.keep_only({running.receipt, waiting.receipt})

    assert (mailbox.take(2), mailbox.lost()) == ([waiting], (lost,))
