"""The worker that the benchmarks of features run against."""

import os
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from bench.processes import Tree


def dibs_worker(app: str, url: str) -> AbstractContextManager[Tree]:
    """Run a worker with one executor and eight slots."""
    return running([sys.executable, "-m", "dibs", "worker", app, "-p", "1", "-c", "8"], {"DIBS_URL": url})


@contextmanager
def running(command: Sequence[str], environment: Mapping[str, str]) -> Iterator[Tree]:
    """Run a command, and kill all its processes at the end."""
    with tempfile.TemporaryDirectory() as folder:
        tree = Tree(
            [command], environment={**os.environ, **environment}, directory=Path.cwd(), log=Path(folder, "log")
        )
        try:
            yield tree
        finally:
            tree.kill()
