"""`dibs worker`, with one statement that fails. On RabbitMQ, a statement is a request or a publish.

    python -m tests.sweeps.statements.worker PLAN ARGUMENTS...

PLAN is a JSON file with the `broker`, the `statement`, the kind of `error`, whether it fails `once`, and whether jobs
travel in `groups`. The statement fails until the file is removed. Without one, each new statement is printed. Servers
raise their own errors.
"""

import json
import os
import re
import sqlite3
import sys
from pathlib import Path

#: The kinds of errors: SQLite's codes, PostgreSQL's SQLSTATEs, and the ways in which RabbitMQ ends a request.
ERRORS = {
    "sqlite": {"busy": 5, "full": 13, "rejected": 19, "broken": 10},
    "postgres": {
        "busy": "55P03",
        "full": "53100",
        "rejected": "23514",
        "cancelled": "57014",
        "denied": "42501",
        "cut": "",
    },
    "rabbitmq": {"denied": 403, "missing": 404, "cut": 0},
}
SEEN, INJECTED = "sweep saw ", "sweep injected"


class Plan:
    def __init__(self, path):
        self._path = Path(path)
        self._plan = json.loads(self._path.read_text())
        self.broker = self._plan["broker"]
        self.uses_groups = self._plan["groups"]
        self.error = ERRORS[self.broker].get(self._plan["error"])
        self._seen = set()

    def hits(self, statement):
        """Tell whether this statement must fail now."""
        text = " ".join(statement.split())
        key = re.sub(r"[0-9a-f]{8,}|\d+", "0", text.replace(os.environ["SWEEP_NAMESPACE"] or "\0", ""))
        is_new = key not in self._seen
        self._seen.add(key)
        if is_new and self._plan["statement"] is None:
            os.write(2, f"{SEEN}{key}\n".encode())
        if key != self._plan["statement"] or (self._plan["once"] and not is_new) or not self._path.exists():
            return False
        os.write(2, f"{INJECTED}\n".encode())
        return True


def break_sqlite(plan):
    from dibs.brokers.sqlite.storage.deadlocks import OwnConnection

    def failing(method):
        def run(connection, statement, *values):
            if plan.hits(statement):
                kind = sqlite3.IntegrityError if plan.error == sqlite3.SQLITE_CONSTRAINT else sqlite3.OperationalError
                error = kind("on purpose")
                error.sqlite_errorcode, error.sqlite_errorname = plan.error, "SQLITE_SWEEP"
                raise error
            return method(connection, statement, *values)

        return run

    OwnConnection.execute = failing(OwnConnection.execute)
    OwnConnection.executemany = failing(OwnConnection.executemany)


def failing_statement(sqlstate):
    """Return a queued statement that raises this error. Without one, it ends the connection."""
    text = f"DO $$ BEGIN RAISE SQLSTATE '{sqlstate}' USING MESSAGE = 'on purpose'; END $$"
    return (text if sqlstate else "SELECT pg_terminate_backend(pg_backend_pid())").encode(), (None,) * 3, None


def break_postgres(plan):
    from dibs.brokers.postgres.libpq.connection import PostgresConnection

    send, failing = PostgresConnection._send, failing_statement(plan.error)

    def send_failing(connection, queued):
        send(connection, [failing if plan.hits(each[0].decode()) else each for each in queued])

    PostgresConnection._send = send_failing


def break_rabbitmq(plan):
    from dibs.brokers.rabbitmq.amqp import codec
    from dibs.brokers.rabbitmq.amqp.channel import Channel
    from dibs.brokers.rabbitmq.queues.consumer import checkpoints, retry_publisher

    retry_publisher._FIRST_REPORT, checkpoints.FIRST_WRITE = 0.5, 0.0
    call, frames = Channel.call, Channel.frames

    def spoil(channel):
        """Make the server close the channel before the next command, or cut the connection."""
        if not plan.error:
            channel.connection._transport._sock.shutdown(2)
            return
        exchange = "amq.rabbitmq.trace" if plan.error == 403 else "no.such.exchange"  # the first is internal
        number = channel.raw.channel_number
        parts = codec.content_frames(number, codec.encode({}), b"", 4096)
        channel.connection.write(b"".join([codec.publish_frame(number, exchange, "", False), *parts]))

    async def call_failing(channel, method, **arguments):
        target = arguments.get("queue", ""), arguments.get("exchange", ""), arguments.get("destination", "")
        if channel.is_open and plan.hits(" ".join([method.__name__, *target])):
            spoil(channel)
            method = lambda **_: None  # noqa: E731 -- the channel's end answers the call
        return await call(channel, method, **arguments)

    def frames_failing(channel, envelopes, **options):
        if any(plan.hits(f"publish {each.exchange} {each.routing_key}") for each in envelopes):
            spoil(channel)
        return frames(channel, envelopes, **options)

    Channel.call, Channel.frames = call_failing, frames_failing


def main():
    from dibs.brokers import faults
    from dibs.brokers.sql.flows import cancel_backlog
    from dibs.cli.main import main as run
    from dibs.model.backoff import Backoff
    from dibs.worker.supervisor import backoff as pause
    from dibs.worker.supervisor.monitoring import health
    from tests.support import grouping

    faults.LASTS_AFTER, health._FRESH = 1.0, 0.2
    pause._BACKOFF = Backoff(first=0.05, limit=0.2, jitter=False)
    cancel_backlog.BATCH, cancel_backlog.LEASE_MS = 2, 0
    plan = Plan(sys.argv.pop(1))
    if plan.uses_groups:
        grouping.turn_on()
    {"sqlite": break_sqlite, "postgres": break_postgres, "rabbitmq": break_rabbitmq}[plan.broker](plan)
    sys.exit(run())


if __name__ == "__main__":
    main()
