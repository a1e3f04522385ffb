"""An entry of `DATABASES` as the URL and the login of a broker in the same database."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from django.db import connections
from django.db.utils import load_backend

from dibs import BadOption
from dibs.brokers.postgres.url_options import LIBPQ
from dibs.model.passwords import sealed

#: The `OPTIONS` that concern dibs' connections. The others are for Django, its backend or its driver.
_FOR_LIBPQ = LIBPQ - {"client_encoding"}
#: The settings that have a place before the URL's query, by their names in libpq.
_SETTINGS = {"dbname": "NAME", "user": "USER", "password": "PASSWORD", "host": "HOST", "port": "PORT"}


@sealed
def url_of(alias: str, database: Mapping[str, Any], own: Mapping[str, str] | None = None) -> str:
    """Return the URL for an entry of `DATABASES`, or raise `BadOption` if dibs cannot store jobs there.

    Args:
        own: dibs' own options for a PostgreSQL URL.
    """
    vendor = _vendor_of(database.get("ENGINE", ""))
    if re.search("postgres|postgis|psql", vendor):
        return _postgres_url(database, own or {})
    if not re.search("sqlite|spatialite", vendor):
        raise BadOption(
            f"'database' needs SQLite or PostgreSQL, which DATABASES[{alias!r}] does not use. Remove that option."
        )
    path = Path(database.get("NAME") or "")
    if not path.is_absolute():
        raise BadOption(f"'database' needs an absolute NAME in DATABASES[{alias!r}], as in BASE_DIR / 'db.sqlite3'.")
    return f"sqlite:///{quote(bytes(path))}?share=1"


def login_of(alias: str) -> dict[str, str]:
    """Return the parameters with which Django would connect now. See `Address.login`."""
    connection = connections[alias]
    login = {"options": os.environ.get("PGOPTIONS", "")}  # replaces the URL's role, which a pooler would refuse
    login |= _for_libpq(connection.get_connection_params())
    if role := connection.settings_dict["OPTIONS"].get("assume_role"):
        login["role"] = role
    method = getattr(connection.get_connection_params, "__func__", None)
    is_djangos = getattr(method, "__globals__", {}).get("__name__") == "django.db.backends.postgresql.base"
    if is_djangos and type(connection.settings_dict["PASSWORD"] or "") is str:  # a lazy text may fetch a token
        login["fixed"] = "yes"
    return login


def _vendor_of(engine: str) -> str:
    """Return the backend's vendor, or its name if it cannot be loaded. Django itself reports that."""
    try:
        return str(load_backend(engine).DatabaseWrapper.vendor)
    except Exception:  # noqa: BLE001 -- a backend may import anything
        return engine


def _for_libpq(parameters: Mapping[str, Any]) -> dict[str, str]:
    return {name: str(value) for name, value in parameters.items() if name in _FOR_LIBPQ and value is not None}


def _postgres_url(database: Mapping[str, Any], own: Mapping[str, str]) -> str:
    given = database.get("OPTIONS") or {}
    options = {**_for_libpq(given), **own}
    # Otherwise the login would own dibs' tables, and the role could not use them.
    if role := given.get("assume_role"):
        setting = "-c role=" + re.sub(r"([\\\s])", r"\\\1", role)
        options["options"] = f"{options.get('options', '')} {setting}".lstrip()
    parts = {name: options.pop(name, "") for name in _SETTINGS}
    parts |= {name: str(value) for name, setting in _SETTINGS.items() if (value := database.get(setting))}
    user, password, name = (quote(parts[name], safe="", errors="replace") for name in ("user", "password", "dbname"))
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
