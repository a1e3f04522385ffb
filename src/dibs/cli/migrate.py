"""`dibs migrate`: brings an SQLite file or a PostgreSQL schema up to this version, as a worker does at its start."""

from __future__ import annotations

import argparse

from dibs.cli.input.arguments import add_broker, open_app
from dibs.client.state import state_of
from dibs.version import VERSION

DESCRIPTION = """\
Migrate the SQLite file or the PostgreSQL schema of an older dibs, or create a
missing one. A worker does the same when it starts. It changes everything or
nothing, and refuses while an older worker runs. Older versions of dibs can no
longer use the data afterwards. Of an SQLite file, it keeps a copy.
"""
EPILOG = """\
examples:
  dibs migrate --app shop:app
  dibs migrate --url postgresql://owner@db.example.com/shop
"""

#: Seconds to wait for other programs' locks, and for the lease of a killed worker.
_TIMEOUT = 30.0


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_broker(parser)


def run(options: argparse.Namespace) -> int:
    """Open the broker, which migrates it."""
    with open_app(options, timeout=_TIMEOUT, enqueues=True) as app:
        connection = state_of(app).connection
        if not connection.scheme.is_database:
            print(f"{app.broker.location} needs no migration.")
            return 0
        connection.may_migrate = True
        app.use()
        connection.create_default()
        app.broker.paused_tasks()
        print(f"{app.broker.location} is ready for dibs {VERSION}.")
    return 0
