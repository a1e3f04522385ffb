"""Ticks under kills, a freeze and a deployment: `python -m bench.features.schedule_proof [--quick] [RUN ...]`.

The runs are sqlite, rabbitmq and server, which also kills RabbitMQ. Each takes about a minute.
"""

import io
import sys
import tempfile
from contextlib import ExitStack, redirect_stdout
from pathlib import Path

from tests.schedules.fleet import Fleet, prove
from tests.support.rabbit_node import Node

_RUNS = ("sqlite", "rabbitmq", "server")


def main() -> None:
    """Print the count of each run. A lost tick raises."""
    print("Target: 1,000 ticks or more, none lost, and none enqueued twice unless the server is killed.")
    is_quick = "--quick" in sys.argv
    for run in [each for each in _RUNS if each in sys.argv] or (_RUNS[:1] if is_quick else _RUNS):
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            url, restart = f"sqlite:///{folder}/dibs.db", None
            if run != "sqlite":
                node = stack.enter_context(Node(folder))
                node.start()
                url = node.url
                if run == "server":
                    restart = lambda node=node: (node.kill(), node.start())  # noqa: E731
            stack.enter_context(redirect_stdout(io.StringIO()))  # the workers' logs
            fleet = stack.enter_context(Fleet(url, folder))
            due, runs = prove(fleet, schedules=50, kills=1 if is_quick else 20, restart_server=restart)
        twice = sum(count > 1 for count in runs.values())
        print(f"{run}: {len(due)} ticks, {len(due - runs.keys())} lost, {twice} enqueued twice")


if __name__ == "__main__":
    main()
