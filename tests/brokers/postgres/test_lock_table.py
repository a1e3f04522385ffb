"""The server's table of locks has room for a few thousand. No number of queues or keys may fill it."""

from contextlib import closing

import pytest

from dibs import Dibs, Limit
from tests.brokers.postgres.conftest import heard_before_a_last_word
from tests.support.waiting import job

pytestmark = pytest.mark.sweep

LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
KEYED = [{"unique": True}, {"limit": Limit("each", ordered=True).by("number")}]


@pytest.mark.parametrize("calls", [1, 100])
def test_a_transaction_wakes_many_queues_with_few_locks(postgres_world, listener, calls):
    broker, names = postgres_world.open(), [f"export-{number}" for number in range(100)]
    with closing(postgres_world.connect(autocommit=False)) as caller:
        for first in range(calls):
            broker.send_in(caller, [job(name) for name in names[first::calls]])

        (locks,) = caller.execute(LOCKS).fetchone()
        caller.commit()

    assert locks <= 16
    assert sorted(heard_before_a_last_word(postgres_world, listener)) == sorted(f"q{name}" for name in names)


@pytest.mark.parametrize("options", [{}, *(pytest.param(each, marks=pytest.mark.thorough) for each in KEYED)])
def test_a_batch_can_have_more_queues_and_keys_than_the_server_has_locks(postgres_world, options):
    with closing(Dibs(postgres_world.url)) as app:
        app.queue("export-*")
        export = app.task(name="export", **options)(lambda number: number)

        app.enqueue_many([export.using(queue=f"export-{number}").prepare(number) for number in range(20_000)])

    assert postgres_world.sql("SELECT count(*) FROM dibs.dibs_states") == [(20_000,)]
