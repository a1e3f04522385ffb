"""`dibs chaos --limits` at full size: `python -m bench.features.limit_proof [--quick] [RUN ...]`.

The runs are sqlite, rabbitmq, server (which also kills RabbitMQ), cluster (which kills nodes) and unenforced (which
must fail). Each takes about five minutes.
"""

import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from dibs.tools.chaos.verdict import BROKEN
from tests.crash.node_keeper import gate_leader, kill_options
from tests.support.rabbit_cluster import Cluster
from tests.support.rabbit_node import Node

_RUNS = ("sqlite", "rabbitmq", "server", "cluster", "unenforced")


def main() -> None:
    """Print the report of each run, and exit at the first unexpected result."""
    print("Target: 5,000 limited jobs, 50 kills; none lost, over the limit, missed or blocked.", flush=True)
    is_quick = "--quick" in sys.argv
    size = ["--jobs", "200", "--seconds", "5"] if is_quick else ["--jobs", "6000", "--seconds", "240"]
    for run in [each for each in _RUNS if each in sys.argv] or (_RUNS[:1] if is_quick else _RUNS):
        with ExitStack() as stack:
            command = [sys.executable, "-m", "dibs", "chaos", *size, "--limits", *_prepare(run, stack)]
            code = subprocess.call(command)
        if code != (BROKEN if run == "unenforced" else 0):
            sys.exit(f"{run}: unexpected exit code {code}")


def _prepare(run: str, stack: ExitStack) -> list[str]:
    """Start a run's servers, and return the arguments that follow `--limits`."""
    if run in {"sqlite", "unenforced"}:
        return [] if run == "sqlite" else [run]
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    if run == "cluster":
        cluster = stack.enter_context(Cluster(folder))
        cluster.start()
        return list(stack.enter_context(kill_options(cluster.url, lambda: gate_leader(cluster), folder)))
    node = stack.enter_context(Node(folder))
    node.start()
    if run == "server":
        return list(stack.enter_context(kill_options(node.url, lambda: node, folder)))
    return ["--url", node.url]


if __name__ == "__main__":
    main()
