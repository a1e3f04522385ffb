"""Runs commands in forks of a process that has imported dibs: a real process each, at a fraction of the cost.

Reads one JSON request per line from standard input, and answers with the exit code.
"""

import gc
import importlib
import json
import os
import signal
import sys

from dibs.cli.main import main

PRELOADED = [
    "app",
    "worker.loading",
    "functions.signature",
    "brokers.sql.broker",
    "brokers.sqlite.engine",
    "brokers.rabbitmq.broker",
]
#: Seconds after which a command is killed.
TIMEOUT = 60


def become(request):
    """Take on the directory, environment and standard streams of a command."""
    signal.alarm(TIMEOUT)
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["env"])
    sys.argv = ["dibs", *request["arguments"]]
    for number, path in enumerate(request["streams"]):
        descriptor = os.open(path, os.O_RDWR)
        os.dup2(descriptor, number)
        os.close(descriptor)


if __name__ == "__main__":
    for name in PRELOADED:
        importlib.import_module(f"dibs.{name}")
    gc.freeze()
    for line in sys.stdin.buffer:
        if not (child := os.fork()):
            become(json.loads(line))
            sys.exit(main())
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
