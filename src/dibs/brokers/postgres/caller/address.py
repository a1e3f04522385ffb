"""Tells from their addresses that the application's connection leads to the broker's database.

Different addresses prove nothing: a database can have several names, and a pooler in front of it.
"""

import re
from collections.abc import Mapping

from psycopg.pq import Conninfo

from dibs.brokers.postgres.caller.connection import CallerConnection
from dibs.brokers.postgres.database import Database


def leads_to(caller: CallerConnection, database: Database, installation: str) -> bool:
    """Tell without another connection that the schema with this id, which the caller has found, is the broker's."""
    if database.django_alias and caller.django_alias == database.django_alias and not database.installation:
        return True  # its backend may supply any address, and supplies the same one to dibs
    return installation == database.installation or is_same_database(caller, database.options)


def is_same_database(caller: CallerConnection, options: Mapping[str, str]) -> bool:
    """Tell whether libpq, given these options, would connect to the host, port and database of this connection."""
    login = caller.login
    if "service" in options:
        if options["service"] != caller.service:
            return False
        defaults = {name: str(value) for name, value in login.items()}
    else:
        defaults = {each.keyword.decode(): each.val.decode() for each in Conninfo.get_defaults() if each.val}
    wanted = defaults | dict(options)
    user = wanted.get("user", "")
    return (
        login["dbname"] == wanted.get("dbname", user)
        and _route(login["user"]) == _route(user)
        and _has_server(wanted, str(login["host"]), str(login["port"]))
    )


def _has_server(wanted: Mapping[str, str], host: str, port: str) -> bool:
    hosts = wanted.get("host", wanted.get("hostaddr", "")).split(",")
    ports = wanted.get("port", "").split(",")
    if len(ports) == 1:
        ports *= len(hosts)
    # Without a host, libpq uses a folder of sockets that depends on its build, or localhost on Windows.
    is_local = host.startswith("/") or host == "localhost"
    return any(
        (one.lower() == host.lower() if one else is_local) and (its_port or "5432") == port
        for one, its_port in zip(hosts, ports, strict=False)
    )


def _route(user: str) -> str:
    """Return the end of a name such as `app.project`, by which some hosted poolers choose the server."""
    return re.sub(r"^[^.@|]*", "", user)
