"""The system check that connects, for `manage.py check --database` and `migrate`. It creates nothing."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing

from django.core import checks

from dibs import DibsError
from dibs.brokers import connect
from dibs.client.state import state_of
from dibs.django.config import entries, is_dibs, read_config
from dibs.django.registry import app_for
from dibs.model.url import Address
from dibs.text.commands import command

#: The most seconds to wait for the server. Django has usually just connected to it.
_TIMEOUT = 5.0


def check_databases(databases: Sequence[str] | None = None, **_: object) -> Iterator[checks.CheckMessage]:
    """Warn if dibs cannot log in to one of these PostgreSQL databases, or cannot create or use its tables there."""
    for alias in filter(is_dibs, entries()) if databases else ():
        config = read_config(alias)
        if config.is_shared and config.database in (databases or ()):
            app = app_for(alias)
            address = state_of(app).connection.locate(config.url)
            if address.default_port:
                yield from _check_server(alias, address, app.import_path)


def _check_server(alias: str, address: Address, app: str) -> Iterator[checks.CheckMessage]:
    try:
        with closing(connect(address, handover_timeout=_TIMEOUT, may_create=False)) as broker:
            server = broker.examine(is_deep=False).postgres
    except DibsError as error:
        yield checks.Warning(f"TASKS[{alias!r}] cannot connect to its database. {error}", id="dibs.W010")
        return
    if server is not None and (server.denials or (server.missing and not server.may_install)):
        lacks = server.denials[0] if server.denials else "the right to create dibs' tables"
        yield checks.Warning(
            f"TASKS[{alias!r}] cannot use the schema {server.schema_name!r}: the role {server.role!r} lacks {lacks}.",
            hint=f"Name a schema that the role owns in TASKS[{alias!r}]['OPTIONS']['schema'], or let an "
            f"administrator run the SQL from: {command('schema', role=server.role, app=app)}",
            id="dibs.W011",
        )
