"""Runs a command on Linux with a private PostgreSQL and RabbitMQ in `DIBS_TEST_URLS`."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.postgres_node import PostgresNode
from tests.support.rabbit_node import Node
from tests.support.worlds_postgres import PostgresWorld

if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, Node(Path(folder)) as rabbit, PostgresNode() as postgres:
        rabbit.start()
        urls = f"{PostgresWorld(postgres).url} {rabbit.url}"
        code = subprocess.call(sys.argv[1:], env={**os.environ, "DIBS_TEST_URLS": urls})
    sys.exit(code)
