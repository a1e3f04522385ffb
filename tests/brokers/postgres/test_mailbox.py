"""When the outcomes that a worker posts wake the consumer's thread."""

import math

import pytest

from dibs.brokers.postgres import mailbox as module
from dibs.brokers.postgres.mailbox import Mailbox, Requests
from dibs.model.message import Delivery
from dibs.outcome import Done, Run
from dibs.process.readable import is_readable
from tests.support.waiting import job

SHORT, LONG = Done(run=Run(5, 5)), Done(run=Run(5, 55))


@pytest.fixture
def mailbox(monkeypatch):
    monkeypatch.setattr(module, "_GATHER", 3600.0)
    mailbox = Mailbox()
    mailbox.is_in_background = True
    yield mailbox
    mailbox.close()
    mailbox.close()


def end(mailbox, outcome, *, count, of):
    mailbox.put([Delivery(message=job("a"), receipt=(seq, 1)) for seq in range(of)])
    mailbox.post(outcomes=[(each, outcome) for each in mailbox.take(of)[:count]])
    mailbox.take(count)


def test_the_outcomes_of_short_jobs_wait_for_more_while_plenty_of_jobs_are_left(mailbox):
    end(mailbox, SHORT, count=50, of=100)

    assert not is_readable(mailbox.for_thread, 0.0)
    assert mailbox.room == 0
    assert 0 < mailbox.timeout() <= 3600


@pytest.mark.parametrize(("outcome", "count", "of"), [(LONG, 1, 100), (SHORT, 51, 100), (SHORT, 1, 8)])
def test_other_outcomes_are_passed_on_at_once_with_the_room_that_they_left(mailbox, outcome, count, of):
    end(mailbox, outcome, count=count, of=of)

    assert is_readable(mailbox.for_thread, 0.0)
    assert (mailbox.room, mailbox.timeout()) == (count, math.inf)


def test_the_owner_still_reports_its_room_if_the_thread_has_collected_the_outcomes_early(mailbox):
    end(mailbox, SHORT, count=50, of=100)

    assert len(mailbox.collect(Requests()).outcomes) == 50

    assert mailbox.timeout() <= 3600
    mailbox.take(50)
    assert (mailbox.room, mailbox.timeout()) == (50, math.inf)
