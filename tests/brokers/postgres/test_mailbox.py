"""The errors that a consumer's thread passes to its owner."""

from contextlib import closing

import pytest

from dibs.brokers.postgres.consumer.mailbox import Mailbox
from dibs.errors import BrokerBusy


def test_an_error_that_ended_during_the_callers_pause_causes_no_further_pause():
    with closing(Mailbox()) as mailbox, closing(mailbox):  # for the owner and for the thread
        for _incident in range(2):
            mailbox.fail(BrokerBusy("first"))
            mailbox.answer(0, frozenset(), may_have_work=False)
            with pytest.raises(BrokerBusy, match="first"):
                mailbox.take(1)

            mailbox.fail(BrokerBusy("again"))
            mailbox.answer(0, frozenset(), may_have_work=False)

            assert mailbox.take(1) == []
