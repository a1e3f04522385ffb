"""The options of a PostgreSQL URL: dibs' own, and those for libpq. It imports no driver."""

import os
import re
lazy import ssl
lazy from pathlib import Path
lazy from urllib.parse import quote

from dibs.errors import BadURL
from dibs.model.url import Address

_OWN = frozenset({"schema", "notify", "pooler"})
#: The parameters of libpq 18.
LIBPQ = frozenset(
    """
    application_name channel_binding client_encoding connect_timeout dbname fallback_application_name gssdelegation
    gssencmode gsslib host hostaddr keepalives keepalives_count keepalives_idle keepalives_interval krbsrvname
    load_balance_hosts max_protocol_version min_protocol_version oauth_client_id oauth_client_secret oauth_issuer
    oauth_scope options passfile password port require_auth requirepeer service ssl_max_protocol_version
    ssl_min_protocol_version sslcert sslcertmode sslcompression sslcrl sslcrldir sslkey sslkeylogfile sslmode
    sslnegotiation sslpassword sslrootcert sslsni target_session_attrs tcp_user_timeout user
    """.split()  # noqa: SIM905
)
#: These tune another driver's pool or cache, or name the application's own schema. None concerns security.
_IGNORED = frozenset(
    """
    async_fallback atomic_requests autocommit command_timeout conn_health_checks conn_max_age connection_limit
    currentSchema disable_server_side_cursors encoding max_size min_size pgbouncer pool pool_max_conns pool_min_conns
    pool_timeout prepare_threshold prepared_statement_cache_size prepared_statements search_path socket_timeout
    statement_cache_size supa uselibpqcompat workaround
    """.split()  # noqa: SIM905
)
#: asyncpg's `ssl` and pg8000's `unix_sock` are converted.
OPTIONS = _OWN | LIBPQ | _IGNORED | {"ssl", "unix_sock"}
#: The values of `ssl` that `sslmode` spells differently. `no-verify` is from node-postgres.
_SSL_MODES = {"true": "verify-full", "1": "verify-full", "no-verify": "require", "false": "disable", "0": "disable"}
_SOCKET_FILE = r"(.+)/\.s\.PGSQL\.([0-9]{1,5})"
_PLACE = ("service", "host", "unix_sock", "port", "dbname", "schema")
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
    for name in ("notify", "pooler"):
        if address.options.get(name, "on") not in {"on", "off"}:
            raise BadURL(f"{address.masked}: the option {name} must be on or off.")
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
    options = {name: value for name, value in address.options.items() if name in LIBPQ}
    if options.get("sslmode") == "no-verify":  # node-postgres
        options["sslmode"] = "require"
    named, database = options.pop("host", address.options.get("unix_sock")), address.path
    if named is None and not address.hosts and database and re.fullmatch(r"/.+/.+", database):
        named, _, database = database.rpartition("/")  # django-environ puts the socket's folder before the name
    hosts = address.hosts if named is None else [_split(host) for host in named.split(",")]
    ports = [port for _, port in (hosts if any(port for _, port in hosts) else address.hosts)]
    ssl = address.options.get("ssl", "").lower()
    parts = {
        "host": ",".join(host for host, _ in hosts),
        "port": ",".join(str(port or "") for port in ports) if any(ports) else None,
        "user": address.user,
        "password": address.password,
        "dbname": database,
        "sslmode": _SSL_MODES.get(ssl, ssl),
    }
    if ssl in {"true", "1"} and "sslmode" not in options and not _names_roots(options):
        options["sslrootcert"] = _system_roots()
    return {name: value for name, value in parts.items() if value} | options


def _names_roots(options: dict[str, str]) -> bool:
    """Tell whether the user has given libpq root certificates. A service may name some too."""
    named = [*map(options.get, ("sslrootcert", "service")), *map(os.environ.get, ("PGSSLROOTCERT", "PGSERVICE"))]
    defaults = [os.path.expanduser("~/.postgresql"), os.path.expandvars("%APPDATA%/postgresql")]  # noqa: PTH111
    return any(named) or any(Path(folder, "root.crt").exists() for folder in defaults)


def _system_roots() -> str:
    """Return the certificates that Python trusts. psycopg's own OpenSSL finds the system's only by its variables."""
    paths = ssl.get_default_verify_paths()
    if os.environ.get(paths.openssl_cafile_env) or os.environ.get(paths.openssl_capath_env):
        return "system"
    bundles = [f"{paths.capath}/{name}" for name in ("ca-certificates.crt", "ca-bundle.crt") if paths.capath]
    return paths.cafile or next(filter(os.path.isfile, bundles), "system")


def _split(host: str) -> tuple[str, int | None]:
    """Read a value of the option `host`. SQLAlchemy may add a port, and other drivers name the socket itself."""
    found = re.fullmatch(r"([^:/]+):([0-9]{1,5})", host) or re.fullmatch(_SOCKET_FILE, host)
    return (found[1], int(found[2])) if found else (host, None)
