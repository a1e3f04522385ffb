"""`dibs schema`: the SQL with which an administrator creates or migrates dibs' tables in PostgreSQL."""

import argparse

from dibs.brokers.schemes import SCHEMES
from dibs.brokers.url import read
from dibs.cli.input.arguments import add_broker, open_app
from dibs.errors import UsageError

DESCRIPTION = """\
Print the SQL that creates or migrates dibs' schema in PostgreSQL, and lets a
role use it. You need it only if that role does not own the schema. It is the
SQL of dibs migrate, and does no harm twice. This command does not connect.
The SQL is too long for an argument of psql -c, so use a pipe or a file.
"""
EPILOG = """\
examples:
  dibs schema --role shop | psql -v ON_ERROR_STOP=1 -U postgres shop
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("--role", help="the role that gets the privileges (default: the URL's user)")
    add_broker(parser)


def run(options: argparse.Namespace) -> int:
    """Print the SQL."""
    with open_app(options) as app:
        address = read(app.url)
    if (write := SCHEMES[address.scheme].write_schema) is None:
        raise UsageError(
            f"{address.masked} needs no SQL from an administrator. For PostgreSQL's, add --url postgresql://ROLE@"
        )
    print(write(address, options.role))
    return 0
