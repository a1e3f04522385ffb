"""PostgreSQL accepts the statements that all engines share, also those that few other tests reach."""

import re

from dibs.brokers.postgres.libpq.binding import bind
from dibs.brokers.postgres.statements import REPLACED
from dibs.brokers.sql import app_scope
from dibs.brokers.sql.admin import admin, dead_letters, moving
from dibs.brokers.sql.ledger import ledger, runs
from dibs.brokers.tables import queries, ready, tags
from dibs.brokers.tables.ledger import letter_groups, queue_stats

#: Only engines with one row per minute and queue run the first two, and only RabbitMQ's index runs the third.
_NEVER_SENT = {queue_stats._ADD, queue_stats._ADD_TO_COUNTED, queries._FITTING_OF_TASK}


def statements_of(module):
    for name, value in vars(module).items():
        several = value.values() if isinstance(value, dict) else value if isinstance(value, tuple) else [value]
        for each in several:
            if name.isupper() and isinstance(each, str) and re.match(r"\s*(SELECT|INSERT|UPDATE|DELETE) ", each):
                yield f"{module.__name__}.{name}", each


def test_the_server_can_plan_every_shared_statement(postgres_world):
    postgres_world.open().queues()
    modules = (admin, dead_letters, queue_stats, ledger, letter_groups, moving, app_scope, queries, ready, runs, tags)
    found = [(name, each) for module in modules for name, each in statements_of(module) if each not in _NEVER_SENT]

    with postgres_world.connect() as connection:
        answers = {
            (name, connection.pgconn.prepare(b"", bind(REPLACED.get(each, each), "dibs").text).error_message)
            for name, each in found
        }

    assert len(found) > 70
    assert [answer for answer in answers if answer[1]] == []
