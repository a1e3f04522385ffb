"""Costs and several limits: how much of the tightest rate three workers use. It fails below the target."""

import argparse
import io
import os
import sys
import tempfile
from contextlib import closing, redirect_stdout
from itertools import product
from pathlib import Path

from bench.servers import Servers
from bench.system import Store
from tests.crash.metered_api import SIZES, TASKS, run_backlog

STORES = (Store.SQLITE, Store.POSTGRESQL, Store.RABBITMQ)
TARGET = 0.95


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=[store.name.lower() for store in STORES], help="only this broker")
    options = parser.parse_args()
    has_missed = False
    with tempfile.TemporaryDirectory() as name, closing(Servers(Path(name))) as servers:
        os.environ["XDG_CACHE_HOME"] = name
        for store, task, sizes in product([Store[options.only.upper()]] if options.only else STORES, TASKS, SIZES):
            folder = Path(tempfile.mkdtemp(dir=name))
            with redirect_stdout(io.StringIO()):  # the workers' logs
                used = run_backlog(servers.fresh_url(store, folder), folder, task, SIZES[sizes]).used
            print(f"{store.value}, {task}, {sizes} jobs: {used:.1%} (target {TARGET:.0%})", flush=True)
            has_missed |= used < TARGET
    sys.exit(has_missed)


if __name__ == "__main__":
    main()
