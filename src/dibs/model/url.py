"""The parts of a broker URL, and URLs without their passwords. `dibs.brokers.url` parses them."""

import os
import re
from collections.abc import Callable, Mapping

import msgspec

from dibs.model.passwords import SECRETS

_SERVER = r"(?:amqps?|(?:postgres(?:ql)?|postgis|pg?sql|timescale(?:gis)?)(?:\+\w{1,20})?)://"
_USER = r"(?!\[)[^\s/:'\"]*"
#: A port, a mask, a blank, or a whole login with its host and database: no password with blanks begins so.
_COMPLETE = r"\d{1,5}[/,:\s]|\*\*\*@| |[^\s@/]*@[\w.:-]+/[\w-]*[\s'\"]"
#: The patterns of a login with a password, in a URL inside a text. None reads on into the next URL.
_LOGINS = (
    # A broker's password may have any character. With blanks, it reaches to the line's last '@'.
    rf"(?i)({_SERVER}{_USER}):(?!{_COMPLETE})(?:(?!{_SERVER}).)*@(?=[\w\[%/])",
    rf"(?i)({_SERVER}{_USER}):(?:(?!{_SERVER})\S)*@",
    # In any other URL, an '@' behind a port is a part of the path or the query.
    rf"(://{_USER}):(?!\d{{1,5}}[/?'\"])(?:(?!://)\S)*@",
)
#: A secret among a URL's options, or in libpq's `name=value` form. A quote ends it only at the end of a word, and an
#: '&' only before another option.
_HIDDEN_OPTION = rf"(\b(?:{'|'.join(SECRETS)})=)(?!None\b[,)])(?:[^\s&'\"]|&(?!\w+=)|['\"](?![\s),.:;\]]|$))+"

Login = Callable[[], Mapping[str, str]]


class Address(msgspec.Struct, frozen=True, kw_only=True):
    """A broker URL in its parts, percent-decoded."""

    #: A key of `dibs.brokers.schemes.SCHEMES`.
    scheme: str
    #: 0 if the broker has no server.
    default_port: int = 0
    #: The name and port of each host, in the order given. None means `default_port`.
    hosts: tuple[tuple[str, int | None], ...] = ()
    user: str | None = None
    #: `Hidden`, as are the secrets among `options`.
    password: str | None = None
    #: The text after the slash that follows the hosts; None without a slash.
    path: str | None = None
    #: The query.
    options: dict[str, str] = {}
    #: Called for each new connection. Its values replace those of the URL, and have libpq's names, as `password`.
    #: `role` is the role to assume after the login. `fixed` is present if the values are only read from settings.
    login: Login | None = None
    #: The entry of Django's `DATABASES` whose backend supplies that login.
    django_alias: str = ""
    #: Where the user has named the broker, for advice.
    setting: str = "the broker URL"

    def __repr__(self) -> str:
        """Never shows the password."""
        return f"Address({self.masked!r})"

    @property
    def masked(self) -> str:
        """The URL without the password and the query, for messages."""
        login = "" if self.user is None else f"{self.user}:***@" if self.password is not None else f"{self.user}@"
        hosts = ",".join(_show_host(host, port) for host, port in self.hosts)
        return f"{self.scheme}://{login}{hosts}" + ("" if self.path is None else f"/{self.path}")


def of_file(path: str) -> str:
    """Return the URL of an SQLite file. Only characters that a URL cannot contain are escaped."""
    url = f"sqlite:///{''.join(map(_quote, path))}"
    return f"{url[:-1]}%20" if url.endswith(" ") else url


def mask(text: str) -> str:
    """Return the text with the password of each URL in it masked."""
    if any(name in text for name in SECRETS):
        text = re.sub(_HIDDEN_OPTION, _mask_option, text)
    for login in _LOGINS if "://" in text else ():
        text = re.sub(login, r"\1:***@", text)
    return text


def _mask_option(found: re.Match[str]) -> str:
    """Keep `password=variable` in a traceback's source line, which decides the id of the error's group."""
    text, start = found.string, found.start()
    is_keyword = text.endswith(("(", ", ", "  "), 0, start) and re.match(r"\w+=[\w.]+[,()\[]", found[0])
    is_source = is_keyword and re.compile(r"(?: +\| )? {4}").match(text, text.rfind("\n", 0, start) + 1)
    return found[0] if is_source else f"{found[1]}***"


def _quote(character: str) -> str:
    if character.isprintable() and character not in "%?":
        return character
    return "".join(f"%{byte:02X}" for byte in os.fsencode(character))


def _show_host(host: str, port: int | None) -> str:
    is_folder = host.startswith("/")  # of a Unix socket
    shown = host.replace("/", "%2F").replace(":", "%3A") if is_folder else f"[{host}]" if ":" in host else host
    return shown if port is None else f"{shown}:{port}"
