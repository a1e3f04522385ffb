"""The options of a PostgreSQL URL: dibs' own, and those for libpq. It imports no driver."""

from __future__ import annotations

import re
from urllib.parse import quote

from dibs.errors import BadURL
from dibs.model.url import Address

#: dibs' own options, and those that only tune another driver's pool or cache in an application's DATABASE_URL.
_NOT_FOR_LIBPQ = frozenset(
    {"schema", "notify", "pooler", "ssl"}
    | {
        "connection_limit",
        "pgbouncer",
        "pool_timeout",
        "prepared_statement_cache_size",
        "statement_cache_size",
        "supa",
    }
)
#: The values of asyncpg's and JDBC's `ssl` that `sslmode` spells differently.
_SSL_MODES = {"true": "require", "1": "require", "false": "disable", "0": "disable"}
_PLACE = ("service", "host", "port", "dbname", "schema")
#: The server cuts a longer name short.
_NAME_BYTES = 63


def check(address: Address) -> None:
    """Raise `BadURL` if one of dibs' own options is invalid."""
    schema = schema_of(address)
    if not schema.isprintable() or not 0 < len(schema.encode()) <= _NAME_BYTES or schema.startswith("pg_"):
        raise BadURL(
            f"{address.masked}: the option schema must be a name of 1 to {_NAME_BYTES} bytes that does not begin "
            "with pg_."
        )
    if address.options.get("notify", "on") not in {"on", "off"}:
        raise BadURL(f"{address.masked}: the option notify must be on or off.")
    parts = (address.user, address.password, address.path, *(host for host, _ in address.hosts))
    if any("\0" in part for part in (*parts, *address.options.values()) if part):
        raise BadURL("The broker URL contains %00, which PostgreSQL does not accept. Remove it.")


def schema_of(address: Address) -> str:
    """Return the name of the schema that has dibs' tables."""
    return address.options.get("schema", "dibs")


def location_of(address: Address) -> str:
    """Return the URL for messages, with only those options that say which queues are meant."""
    named = [f"{name}={quote(address.options[name], '/,')}" for name in _PLACE if name in address.options]
    return f"{address.masked}?{'&'.join(named)}" if named else address.masked


def for_libpq(address: Address) -> dict[str, str]:
    """Return the connection's parameters. libpq takes the missing ones from the PG* variables and its defaults."""
    options = {name: value for name, value in address.options.items() if name not in _NOT_FOR_LIBPQ}
    hosts = [_split(host) for host in options.pop("host").split(",")] if "host" in options else address.hosts
    ports = [port for _, port in (hosts if any(port for _, port in hosts) else address.hosts)]
    ssl = address.options.get("ssl", "").lower()
    parts = {
        "host": ",".join(host for host, _ in hosts),
        "port": ",".join(str(port or "") for port in ports) if any(ports) else None,
        "user": address.user,
        "password": address.password,
        "dbname": address.path,
        "sslmode": _SSL_MODES.get(ssl, ssl),
    }
    return {name: value for name, value in parts.items() if value} | options


def _split(host: str) -> tuple[str, int | None]:
    """Read a value of the option `host`, to which SQLAlchemy may add a port."""
    found = re.fullmatch(r"([^:/]+):([0-9]{1,5})", host)
    return (found[1], int(found[2])) if found else (host, None)
