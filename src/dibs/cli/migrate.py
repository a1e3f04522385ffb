"""`dibs migrate`: brings an SQLite file or a PostgreSQL schema up to this version, as a worker does at its start."""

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
        connection.may_migrate = True
        app.use()
        broker = connection.broker  # without the app's queues, whose declaration would open it
        if not connection.scheme.is_database:
            print(f"{broker.location} needs no migration.")
            return 0
        before = broker.examine()
        connection.create_default()
        broker.paused_tasks()
        if (found := before.store or before.postgres) is not None and found.schema is None:
            print(f"{broker.location} had no tables of dibs. It has empty ones now.")
        else:
            print(f"{broker.location} is ready for dibs {VERSION}.")
    return 0
