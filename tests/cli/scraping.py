"""Starts a worker with `--metrics`, and reads its metrics over HTTP."""

import re
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager

from prometheus_client.parser import text_string_to_metric_families

from tests.cli.conftest import Shell
from tests.support.workers import Worker

Labels = tuple[tuple[str, str], ...]


class Scraper:
    """Asks one worker."""

    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        found = re.search(r"http://127\.0\.0\.1:(\d+)/metrics", worker.log)
        assert found, worker.log
        self.port = int(found[1])

    def get(self, path: str) -> tuple[int, str]:
        """Return the answer's status and text."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=20) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            with closing(error):
                return error.code, error.read().decode()

    def samples(self) -> dict[tuple[str, Labels], float]:
        """Return all samples by name and labels, as Prometheus reads them."""
        families = text_string_to_metric_families(self.get("/metrics")[1])
        return {
            (sample.name, tuple(sorted(sample.labels.items()))): sample.value
            for family in families
            for sample in family.samples
        }

    def value(self, name: str, **labels: str) -> float | None:
        """Return one sample."""
        return self.samples().get((name, tuple(sorted(labels.items()))))

    def connect(self) -> socket.socket:
        """Return a connection on which nothing was said."""
        return socket.create_connection(("127.0.0.1", self.port), timeout=20)


@contextmanager
def scraped(shell: Shell, *arguments: str) -> Iterator[Scraper]:
    options = ("tasks:app", "-p", "1", "--metrics", "0", *arguments)
    with Worker(*options, directory=shell.directory / "logs", env=shell.env, cwd=shell.directory) as worker:
        yield Scraper(worker.wait_ready())
