"""Marks a delivery as started, as a worker does before it runs a job that must not run twice."""

from msgspec.structs import replace

from dibs.model.start_marks import with_start_mark
from tests.support.waiting import TIMEOUT


def mark(consumer, delivery):
    return consumer.mark_start(delivery).result(TIMEOUT)


def marked(delivery):
    return replace(delivery, message=with_start_mark(delivery.message))
