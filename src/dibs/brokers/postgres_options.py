"""The options of a PostgreSQL URL: dibs' own, and those for libpq. It imports no driver."""

from __future__ import annotations

from dibs.errors import BadURL
from dibs.model.url import Address

_OWN = ("schema", "notify")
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


def for_libpq(address: Address) -> dict[str, str]:
    """Return the connection's parameters. libpq takes the missing ones from the PG* variables and its defaults."""
    ports = [str(port or "") for _, port in address.hosts]
    parts = {
        "host": ",".join(host for host, _ in address.hosts),
        "port": ",".join(ports) if any(ports) else None,
        "user": address.user,
        "password": address.password,
        "dbname": address.path,
    }
    options = {name: value for name, value in address.options.items() if name not in _OWN}
    return {name: value for name, value in parts.items() if value} | options
