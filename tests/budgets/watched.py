"""A producer or a worker that makes its work visible to strace: `python -m tests.budgets.watched ROLE [COUNT]`.

Each job and each SQL statement shows as a system call that dibs does not use. A worker's batches follow the speed of
the machine, so their size is fixed here: one job for `single`, the largest for `batches`. With
`saves`, RabbitMQ stores checkpoints from a job's start.
"""

import os
import sqlite3
import sys

from dibs.cli.main import main
from dibs.worker.supervisor import prefetch
from tests.budgets.app import app, marked

_connect = sqlite3.connect


def connect(*arguments, **options):
    connection = _connect(*arguments, **options)
    connection.set_trace_callback(lambda _: os.getresgid())
    return connection


if __name__ == "__main__":
    role = sys.argv[1]
    if role == "batches":
        prefetch.AHEAD = prefetch.RECALL_AFTER = 60.0
    elif role == "saves":
        from dibs.brokers.rabbitmq.queues.consumer import checkpoints

        checkpoints.FIRST_WRITE = 0.0
    else:
        prefetch.MOST = 1
        sqlite3.connect = connect
    if role == "producer":
        for number in range(int(sys.argv[2])):
            marked(number)
            marked.enqueue(number)
        app.close()
    else:
        sys.exit(main(["worker", "tests.budgets.app:app", "--burst", "-p", "1", "-c", "1"]))
