"""Broker URLs: read, checked, and shown without their password."""

from __future__ import annotations

import os
import re

import msgspec

from dibs.errors import BadURL
from dibs.text.escaping import trimmed

_FORMS = "sqlite:///file.db, sqlite:////absolute/file.db, amqp://user:password@host/vhost, amqps://… or memory://"

#: In characters. It also bounds the number of hosts, and each part and option.
_LONGEST_URL = 65_536

#: RabbitMQ's default ports.
PORTS = {"amqp": 5672, "amqps": 5671}

#: The options of a RabbitMQ URL whose values are paths.
FILE_OPTIONS = ("cacert", "cert", "key", "index")

#: Shows no part of the URL, because any part may belong to the password.
AMBIGUOUS = (
    "The broker URL has an '@' after a '/' or '?', so the end of its password is unclear. In the user name, "
    "password, virtual host and options, write '@' as %40, '/' as %2F and '?' as %3F."
)

#: A login with a password, in a URL inside a text.
_LOGIN = r"(://[^\s/:'\"]*):\S*@"
#: The same for a password with blanks: up to the line's last '@', unless a port or a mask follows the colon.
_LOGIN_WITH_BLANKS = r"(?i)(amqps?://[^\s/:'\"\[]*):(?!\*\*\*@|\d{1,5}[/,:\s]| )(?:(?!amqps?://).)*@(?=[\w\[])"


class Address(msgspec.Struct, frozen=True, kw_only=True):
    """A broker URL in its parts, percent-decoded."""

    #: "sqlite", "amqp", "amqps" or "memory".
    scheme: str
    #: Host and port (None: the scheme's own) of each host, in the order given.
    hosts: tuple[tuple[str, int | None], ...] = ()
    user: str | None = None
    password: str | None = None
    #: The text after the slash that follows the hosts; None without a slash.
    path: str | None = None
    #: The query.
    options: dict[str, str] = {}

    def __repr__(self) -> str:
        """Never shows the password."""
        return f"Address({self.masked!r})"

    @property
    def is_file(self) -> bool:
        """Whether `path` is a file on this machine. A relative one depends on the working directory."""
        return self.scheme == "sqlite"

    @property
    def is_shared(self) -> bool:
        """Whether other processes can reach the broker. Unlike `Capabilities`, this needs no connection."""
        return self.scheme != "memory"

    @property
    def masked(self) -> str:
        """The URL for people: without the password and the query."""
        login = "" if self.user is None else f"{self.user}:***@" if self.password is not None else f"{self.user}@"
        hosts = ",".join(_show_host(host, port) for host, port in self.hosts)
        return f"{self.scheme}://{login}{hosts}" + ("" if self.path is None else f"/{self.path}")


def parse(url: str) -> Address:
    """Return the parts of a broker URL. Blanks and quotes around it, and around its options, are ignored.

    Raises:
        BadURL: an unknown scheme or a part that can't be read. The text never shows the password.
    """
    if not isinstance(url, str):
        raise BadURL(f"A broker URL must be a str, not {type(url).__name__}. Use {_FORMS}.")
    if len(url) > _LONGEST_URL:
        raise BadURL(f"The broker URL has {len(url)} characters; the limit is {_LONGEST_URL}.")
    scheme, separator, rest = _clean(url).partition("://")
    scheme = scheme.lower()
    if not separator:
        raise BadURL(f"A broker URL must begin with a scheme, as in {_FORMS}; this one has none.")
    if scheme not in {"sqlite", "amqp", "amqps", "memory"}:
        shown = f"scheme {scheme!r}" if re.fullmatch(r"[a-z0-9+.-]{1,20}", scheme) else "scheme"
        raise BadURL(f"Unknown {shown} in the broker URL. Use {_FORMS}.")
    if not rest.isprintable():
        raise BadURL("The broker URL contains a line break or another invisible character. Remove it.")
    rest, _, query = rest.partition("?")
    place, slash, path = rest.partition("/")
    login, at, hosts = place.rpartition("@")
    user, colon, password = login.partition(":")
    options = _read_options(query) if query else {}
    # Only a path in an option may contain an '@'. Any other one ends a password that was not encoded.
    has_stray_at = "@" in query and not (at and _is_only_in_paths(options))
    if (scheme in PORTS or (scheme == "sqlite" and place)) and ("@" in path or has_stray_at):
        raise BadURL(AMBIGUOUS if scheme in PORTS else f"The broker URL names no database file. Use {_FORMS}.")
    is_host_shown = bool(colon) and "@" not in query
    address = Address(
        scheme=scheme,
        hosts=tuple(_read_host(host.strip(), is_shown=is_host_shown) for host in hosts.split(",") if host),
        user=_unquote(user) if at else None,
        password=_unquote(password) if colon else None,
        path=_unquote(path, errors="surrogateescape" if scheme == "sqlite" else "replace") if slash else None,
        options=options,
    )
    if scheme == "sqlite" and (address.hosts or not address.path):
        raise BadURL(
            f"{address.masked} names no database file. Write sqlite:///file.db (relative) or "
            "sqlite:////absolute/file.db (four slashes)."
        )
    if address.path == ":memory:":
        raise BadURL("An SQLite database in memory can't be a queue. For tests, use memory://.")
    if scheme in {"amqp", "amqps"} and not address.hosts:
        raise BadURL(f"{address.masked} names no host. Write {scheme}://user:password@host/vhost.")
    return address


def check_options(address: Address, known: set[str]) -> None:
    """Raise if the query has an option that the broker does not know.

    Raises:
        BadURL: names the option and the valid ones.
    """
    for name in sorted(address.options.keys() - known):
        listed = ", ".join(sorted(known)) or "none"
        raise BadURL(f"{address.masked}: unknown option {name!r}. Options of {address.scheme} URLs: {listed}.")


def of_file(path: str) -> str:
    """Return the URL of an SQLite file. Only characters that a URL cannot contain are escaped."""
    url = f"sqlite:///{''.join(map(_quote, path))}"
    return f"{url[:-1]}%20" if url.endswith(" ") else url


def mask(text: str) -> str:
    """Return a text with the password of each URL in it made unreadable."""
    return re.sub(_LOGIN, r"\1:***@", re.sub(_LOGIN_WITH_BLANKS, r"\1:***@", text))


def _clean(text: str) -> str:
    """Remove the blanks around a value, and the quotes that `docker run --env-file` leaves in it."""
    text = trimmed(text)
    is_quoted = len(text) > 1 and text[0] + text[-1] in {'""', "''", "\u201c\u201d", "\u2018\u2019"}
    return trimmed(text[1:-1]) if is_quoted else text


def _is_only_in_paths(options: dict[str, str]) -> bool:
    return all(name in FILE_OPTIONS for name, value in options.items() if "@" in name + value)


def _quote(character: str) -> str:
    if character.isprintable() and character not in "%?":
        return character
    return "".join(f"%{byte:02X}" for byte in os.fsencode(character))


def _unquote(text: str, *, errors: str = "replace") -> str:
    if "%" not in text:
        return text
    from urllib.parse import unquote  # noqa: PLC0415 -- takes 2 ms to import, and few URLs need it

    return unquote(text, errors=errors)


def _read_options(query: str) -> dict[str, str]:
    from urllib.parse import unquote_plus  # noqa: PLC0415

    pairs = (pair.partition("=") for pair in query.split("&") if pair.strip())
    return {unquote_plus(name.strip()): unquote_plus(_clean(value)) for name, _, value in pairs}


def _read_host(text: str, *, is_shown: bool) -> tuple[str, int | None]:
    read = re.fullmatch(r"(\[[0-9A-Za-z:.%]+\]|[^\s:\[\]]+)(?::([0-9]{1,5}))?", text)
    port = int(read[2]) if read and read[2] else None
    if read is None or not (port is None or 0 < port < 65536):
        # Where there is no '@', it may be a user with the password, and the host forgotten.
        shown = f"The host {text!r}" if is_shown else "A host"
        raise BadURL(
            f"{shown} in the broker URL is invalid. Write host or host:port, the port from 1 to 65535, or "
            "[address] for IPv6; before it, user:password@ with '@' as %40, '/' as %2F and '?' as %3F."
        )
    return _unquote(read[1].strip("[]")), port


def _show_host(host: str, port: int | None) -> str:
    shown = f"[{host}]" if ":" in host else host
    return shown if port is None else f"{shown}:{port}"
