"""An entry of `DATABASES` as the URL of a broker in the same database."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from dibs import BadOption

#: The `OPTIONS` that are for Django or its driver. The others are libpq's.
_NOT_FOR_LIBPQ = {
    *("assume_role", "isolation_level", "pool", "server_side_binding"),
    *("autocommit", "context", "cursor_factory", "connection_factory", "prepare_threshold", "row_factory"),
    *("client_encoding", "MAX_CONNS", "REUSE_CONNS"),
}
#: The settings that have a place before the URL's query, by their names in libpq.
_SETTINGS = {"dbname": "NAME", "user": "USER", "password": "PASSWORD", "host": "HOST", "port": "PORT"}


def url_of(alias: str, database: Mapping[str, Any]) -> str:
    """Return the URL for an entry of `DATABASES`, or raise `BadOption` if dibs cannot store jobs there."""
    engine = database.get("ENGINE", "")
    if re.search("postgres|postgis|psql", engine):
        return _postgres_url(database)
    if not re.search("sqlite|spatialite", engine):
        raise BadOption(
            f"'database' needs SQLite or PostgreSQL, which DATABASES[{alias!r}] does not use. Use 'on_commit': True."
        )
    path = Path(database.get("NAME") or "")
    if not path.is_absolute():
        raise BadOption(f"'database' needs an absolute NAME in DATABASES[{alias!r}], as in BASE_DIR / 'db.sqlite3'.")
    return f"sqlite:///{quote(bytes(path))}?share=1"


def _postgres_url(database: Mapping[str, Any]) -> str:
    given = database.get("OPTIONS") or {}
    options = {name: str(value) for name, value in given.items() if name not in _NOT_FOR_LIBPQ and value is not None}
    if role := given.get(
        "assume_role"
    ):  # otherwise the login would own dibs' tables, and the role could not use them
        setting = "-c role=" + re.sub(r"([\\\s])", r"\\\1", role)
        options["options"] = f"{options.get('options', '')} {setting}".lstrip()
    parts = {name: options.pop(name, "") for name in _SETTINGS}
    parts |= {name: str(value) for name, setting in _SETTINGS.items() if (value := database.get(setting))}
    user, password, name = (quote(parts[name], safe="") for name in ("user", "password", "dbname"))
    login = f"{user}:{password}@" if password else f"{user}@" if user else ""
    hosts, ports = parts["host"].split(","), parts["port"].split(",")
    if len(ports) == 1:
        ports *= len(hosts)
    if all(hosts) and len(ports) == len(hosts):
        place = ",".join(map(_show_host, hosts, ports))
    else:  # a default host, which has no place for a port
        place = ""
        options |= {name: parts[name] for name in ("host", "port") if parts[name]}
    query = "?" + urlencode(options, quote_via=quote) if options else ""
    return f"postgresql://{login}{place}/{name}{query}"


def _show_host(host: str, port: str) -> str:
    is_ipv6 = ":" in host and not host.startswith(("/", "@"))
    shown = f"[{quote(host, safe=':')}]" if is_ipv6 else quote(host, safe="")
    return f"{shown}:{port}" if port else shown
