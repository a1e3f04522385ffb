"""The errors that a consumer's thread passes to its owner, and its wait for a larger batch."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dibs.brokers.postgres import mailbox as mailbox_module
from dibs.brokers.postgres.mailbox import Mailbox
from dibs.errors import BrokerBusy
from dibs.model.message import Delivery
from dibs.outcome import Done
from tests.support.waiting import TIMEOUT, job, until


def test_an_error_that_ended_during_the_owners_pause_causes_no_further_pause():
    with closing(Mailbox()) as mailbox, closing(mailbox):  # for the owner and for the thread
        for _incident in range(2):
            mailbox.fail(BrokerBusy("first"))
            mailbox.answer(0, frozenset(), may_have_work=False)
            with pytest.raises(BrokerBusy, match="first"):
                mailbox.take(1)

            mailbox.fail(BrokerBusy("again"))
            mailbox.answer(0, frozenset(), may_have_work=False)

            assert mailbox.take(1) == []


@pytest.fixture
def busy():
    """Return a mailbox, and the 300 deliveries that its owner holds."""
    with closing(Mailbox()) as mailbox, closing(mailbox):
        mailbox.is_in_background = True
        mailbox.put([Delivery(message=job("a"), receipt=(seq, 1)) for seq in range(300)])
        yield mailbox, mailbox.take(300)


def settle(mailbox, deliveries, limit):
    mailbox.post(outcomes=[(each, Done()) for each in deliveries])
    mailbox.take(limit)


@pytest.mark.parametrize(
    "event",
    [
        lambda mailbox, held: settle(mailbox, held[:160], 200),
        lambda mailbox, held: settle(mailbox, held[:200], 0),
        lambda mailbox, held: mailbox.post_start(held[0]),
        lambda mailbox, _: mailbox.wait(mailbox.post(), 0),
        lambda mailbox, _: mailbox.begin_closing(),
    ],
    ids=["much room", "few jobs", "a start mark", "the owner waits", "closing"],
)
def test_the_thread_gathers_outcomes_only_while_nothing_needs_it(busy, monkeypatch, event):
    monkeypatch.setattr(mailbox_module, "_GATHER", 2 * TIMEOUT)
    mailbox, held = busy
    settle(mailbox, held[:40], 40)

    with ThreadPoolExecutor(1) as threads:
        gathering = threads.submit(mailbox.gather)
        until(lambda: mailbox._is_gathering)
        event(mailbox, held[40:])

        gathering.result(TIMEOUT)


def test_the_time_for_gathering_counts_from_the_oldest_outcome(busy, monkeypatch):
    monkeypatch.setattr(mailbox_module, "_GATHER", 2 * TIMEOUT)
    mailbox, held = busy
    settle(mailbox, held[:20], 20)
    mailbox._first_post -= 2 * TIMEOUT
    settle(mailbox, held[20:40], 40)

    with ThreadPoolExecutor(1) as threads:
        threads.submit(mailbox.gather).result(TIMEOUT)
