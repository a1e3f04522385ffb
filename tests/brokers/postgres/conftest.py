"""A listener for the notifications with which PostgreSQL wakes the workers."""

from contextlib import closing

import pytest

from tests.support.waiting import TIMEOUT, job


def heard_before_a_last_word(world, listener):
    world.sql("NOTIFY dibs, 'last'")
    heard = []
    for notification in listener.notifies(timeout=TIMEOUT):
        if notification.payload == "last":
            break
        heard.append(notification.payload)
    return heard


@pytest.fixture
def listener(postgres_world):
    postgres_world.open().send([job("a")])
    with closing(postgres_world.connect()) as connection:
        connection.execute("LISTEN dibs")
        yield connection
