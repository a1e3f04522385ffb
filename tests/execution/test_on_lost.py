"""A job's header follows its task's `on_lost` before the job runs, because only the header reaches the broker."""

import pytest

from dibs import Dibs, Done, RetryIn
from dibs.model.headers import ON_LOST


def work():
    pass


def message_of(app, **options):
    app.task(name="work", **options)(work).enqueue()
    return app.broker.consume(["default"], limit=1).receive(1)[0].message


@pytest.mark.parametrize("sent", ["continue", "stop"])
@pytest.mark.parametrize("present", ["continue", "stop"])
def test_a_job_from_other_code_is_requeued_once_with_the_present_option(sent, present):
    message = message_of(Dibs("memory://"), on_lost=sent)
    app = Dibs("memory://", defaults={"on_lost": present})
    app.task(name="work")(work)
    app.broker.send([message])

    outcomes = app.drain()

    assert [type(each) for each in outcomes] == ([Done] if sent == present else [RetryIn, Done])
    assert (ON_LOST in message.headers) == (sent == "stop")
    for retry in outcomes[:-1]:
        assert (ON_LOST in retry.message.headers, retry.message.attempt) == (present == "stop", 1)
