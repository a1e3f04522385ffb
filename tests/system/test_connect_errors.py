"""A failure to reach RabbitMQ names its cause on each system."""

import errno
import os

import pytest

from dibs.brokers.rabbitmq.amqp.errors import from_login


@pytest.mark.parametrize(
    ("number", "cause"), [(errno.ECONNREFUSED, "Connection refused"), (errno.ETIMEDOUT, "Connection timed out")]
)
def test_the_cause_is_named_even_if_the_c_library_has_no_text_for_it(number, cause):
    error = OSError(number, os.strerror(number))  # as pika makes it

    assert f"can't be reached: {cause}. " in str(from_login(error, "amqp://server"))
