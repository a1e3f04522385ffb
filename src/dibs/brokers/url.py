"""Parses and checks broker URLs by the table in `schemes.py`. It imports no broker, and no error shows a password."""

import os
import re
lazy import importlib.util
lazy from pathlib import Path
lazy from urllib.parse import quote, unquote, unquote_plus

import msgspec

from dibs.brokers.schemes import SCHEMES, Scheme
from dibs.errors import BadURL
from dibs.model.passwords import SECRETS, Hidden, hide_secrets, sealed
from dibs.model.url import Address
from dibs.text.commands import install_command
from dibs.text.escaping import trimmed
from dibs.text.spelling import did_you_mean

#: In characters. It also bounds the number of hosts, and each part and option.
_LONGEST_URL = 65_536
#: An error lists a scheme's options only if there are no more than this.
_MOST_LISTED = 10

#: Shows no part of the URL, because any part may belong to the password.
_AMBIGUOUS = (
    "The broker URL has an '@' after a '/' or '?', so the end of its password is unclear. In the user name, "
    "password, virtual host, database and options, write '@' as %40, '/' as %2F and '?' as %3F."
)


@sealed
def read(url: str) -> Address:
    """Return the parts of a URL, with checked options and absolute paths. Opens nothing.

    Raises:
        BadURL: the URL is invalid, or its broker's driver is not installed.
    """
    address = parse(url)
    scheme = SCHEMES[address.scheme]
    is_ambiguous = False
    try:
        _check_options(address, scheme)
    except BadURL:
        is_ambiguous = scheme.has_server and any("@" in value for value in address.options.values())
        if not is_ambiguous:
            raise
    if is_ambiguous:  # the first error may quote half of a password, so it must not become the context
        raise BadURL(f"An option is unknown or invalid. {_AMBIGUOUS}")
    if (driver := scheme.driver) is not None and importlib.util.find_spec(driver.module) is None:
        raise BadURL(f"{driver.if_missing} Install it: {install_command(driver.extra)}")
    if paths := {name: _absolute(path) for name in scheme.path_options if (path := address.options.get(name))}:
        address = msgspec.structs.replace(address, options=address.options | paths)
    if scheme.is_file:
        path = address.path or ""
        if path[:1] + path[2:3] == "/:" and _has_drive(path[1:]):  # four slashes before a drive letter
            path = path[1:]
        path = os.path.abspath(path)  # noqa: PTH100  # resolve() would follow links
        blanks = url[len(url.rstrip(" ")) :]
        if blanks and not address.options and os.path.isfile(path + blanks):  # noqa: PTH113
            path += blanks  # the name of an existing queue really ends in them
        address = msgspec.structs.replace(address, path=path)
    return address


@sealed
def scheme_of(url: str) -> Scheme:
    """Return the table's row for a URL, or raise `BadURL` as `parse` does."""
    return SCHEMES[parse(url).scheme]


def relative_to(url: str, folder: bytes) -> str:
    """Put `folder` before the path if the URL names a file by a relative path. The URL is not checked."""
    names = "|".join(name + scheme.suffix for name, scheme in SCHEMES.items() if scheme.is_file)
    start = re.match(rf"(?i)\W*(?:{names}):///(?=[^/:?])", url)
    if start is None or _has_drive(_unquote(path := url[start.end() :])):
        return url
    return f"{start[0]}{quote(folder)}/{path}"


def _has_drive(path: str) -> bool:
    """Tell whether a path begins with a drive letter or a network share. Only Windows has such paths."""
    return bool(os.path.splitdrive(path)[0])


def advise_conversion(url: object) -> str:
    """Return how to make a URL of an object. `str` would give stars for the password of some."""
    if hasattr(url, "render_as_string"):
        return "Pass url.render_as_string(hide_password=False)."
    if hasattr(url, "get_secret_value"):
        return "Pass str(url.get_secret_value())."
    if url is None or callable(url) or isinstance(url, bytes | int | os.PathLike):
        return f"Use {_list_examples()}."
    return "Pass str(url)."


@sealed
def parse(url: str) -> Address:
    """Return the parts of a broker URL. Blanks and quotes around it, and around its options, are ignored.

    Raises:
        BadURL: the scheme is unknown, or a part is invalid.
    """
    if not isinstance(url, str):
        raise BadURL(f"A broker URL must be a str, not {type(url).__name__}. {advise_conversion(url)}")
    if len(url) > _LONGEST_URL:
        raise BadURL(f"The broker URL has {len(url)} characters; the limit is {_LONGEST_URL}.")
    name, separator, rest = _clean(url).partition("://")
    name = name.lower()
    if not separator:
        lack = "has none" if name else "is empty"
        raise BadURL(f"A broker URL must begin with a scheme, as in {_list_examples()}; this one {lack}.")
    if (bare := name.partition("+")[0]) in SCHEMES and re.fullmatch(SCHEMES[bare].suffix, name[len(bare) :]):
        name = bare
    if (scheme := SCHEMES.get(name)) is None:
        shown = f"scheme {name!r}" if re.fullmatch(r"[a-z0-9+.-]{1,20}", name) else "scheme"
        raise BadURL(f"Unknown {shown} in the broker URL. Use {_list_examples()}.")
    _check_text(name, rest, scheme)
    rest, _, query = rest.partition("?")
    place, slash, path = rest.partition("/")
    login, at, hosts = place.rpartition("@")
    user, colon, password = login.partition(":")
    options = _read_options(query, is_libpq=scheme.is_libpq) if query else {}
    # Only a path or a known option of libpq may contain an '@'. Any other one ends a password that was not encoded.
    has_stray_at = "@" in query and not (
        options.keys() <= (scheme.options or set()) if scheme.is_libpq else at and _is_only_in_paths(options)
    )
    if (scheme.has_server or (scheme.is_file and place)) and ("@" in path or has_stray_at):
        raise BadURL(
            _AMBIGUOUS if scheme.has_server else f"The broker URL names no database file. Use {_list_examples()}."
        )
    _check_separators(path, query, scheme)
    is_host_shown = bool(colon) and "@" not in query
    address = Address(
        scheme=name,
        default_port=scheme.port,
        hosts=tuple(_read_host(host.strip(), scheme, is_shown=is_host_shown) for host in hosts.split(",") if host),
        user=_unquote(user) if at else None,
        password=Hidden(_unquote(password)) if colon else None,
        path=_unquote(path, errors="surrogateescape" if scheme.is_file else "replace") if slash else None,
        options=hide_secrets(options),
    )
    if scheme.is_file and (address.hosts or not address.path):
        raise BadURL(
            f"{address.masked} names no database file. Write sqlite:///file.db (relative) or "
            "sqlite:////absolute/file.db (four slashes)."
        )
    if address.path == ":memory:":
        raise BadURL("An SQLite database in memory can't be a queue. For tests, use memory://.")
    if scheme.has_server and not address.hosts and not scheme.is_libpq:
        raise BadURL(f"{address.masked} names no host. Write {name}://user:password@host/vhost.")
    return address


def _check_text(name: str, rest: str, scheme: Scheme) -> None:
    """Refuse the mistakes that show before the text after `name://` is split."""
    if not rest.isprintable():
        raise BadURL("The broker URL contains a line break or another invisible character. Remove it.")
    if scheme.is_file and re.match(r"[A-Za-z]:[\\/](?!.*@)", rest):
        raise BadURL(f"Write three slashes before a drive letter, as in {name}:///C:/shop/dibs.db.")
    if scheme.has_server and re.search(rf"[;,] *{re.escape(name)}://", rest):  # as Celery lists its servers
        raise BadURL(f"The broker URL is a list of URLs. Write one URL, as in {name}://user:password@host1,host2.")


def _list_examples() -> str:
    *others, last = (example for scheme in SCHEMES.values() for example in scheme.examples)
    return f"{', '.join(others)} or {last}"


def _check_options(address: Address, scheme: Scheme) -> None:
    if scheme.options is not None and (unknown := address.options.keys() - scheme.options):
        if scheme.with_tls and (for_tls := unknown.intersection(SCHEMES[scheme.with_tls].options or ())):
            raise BadURL(
                f"{address.masked}: unknown option {min(for_tls)!r} without TLS. "
                f"Write {scheme.with_tls}:// to use it."
            )
        raise BadURL(f"{address.masked}: {_describe_unknown(address, unknown, scheme.options)}")
    if scheme.check is not None:
        scheme.check(address)


def _describe_unknown(address: Address, unknown: set[str], known: frozenset[str]) -> str:
    names = list(address.options)
    first = min(unknown, key=names.index)
    if any(name in SECRETS for name in names[: names.index(first)]):  # the name may be the rest of the secret
        return "an option after the password is unknown. In a password, write '&' as %26."
    if not re.fullmatch(r"[\w;.-]{1,40}", first):
        return "an option is unknown. Write options as ?name=value&name=value."
    hint = did_you_mean(first, known)
    if not hint and len(known) <= _MOST_LISTED:
        hint = f" Options of {address.scheme} URLs: {', '.join(sorted(known)) or 'none'}."
    return f"unknown option {first!r}.{hint or ' Remove it.'}"


def _check_separators(path: str, query: str, scheme: Scheme) -> None:
    """Refuse an option that has become part of the database's name or of a value, as in `?schema=a?sslmode=b`."""
    if not scheme.is_libpq:  # the values of the other schemes' options have strict forms
        return
    values = [pair.partition("=") for pair in query.split("&")]
    for name, _, text in [("", "", path), *values]:
        if name.strip() in {"options", *SECRETS}:
            continue
        for word in re.findall(r"[?&;, ](\w+)=", text):
            if name.strip() == "schema" or word in (scheme.options or ()):
                raise BadURL(
                    "An option of the broker URL follows the wrong character. Write '?' before the first option and "
                    "'&' before the others, as in ?schema=jobs&sslmode=require."
                )


def _absolute(path: str) -> str:
    return str(Path(os.path.expanduser(path)).absolute())  # noqa: PTH111 -- Path's raises for an unknown user


def _clean(text: str) -> str:
    """Remove the blanks around a value, and the quotes that `docker run --env-file` leaves in it."""
    text = trimmed(text)
    is_quoted = len(text) > 1 and text[0] + text[-1] in {'""', "''", "\u201c\u201d", "\u2018\u2019"}
    return trimmed(text[1:-1]) if is_quoted else text


def _is_only_in_paths(options: dict[str, str]) -> bool:
    paths = {name for scheme in SCHEMES.values() for name in scheme.path_options}
    return all(name in paths for name, value in options.items() if "@" in name + value)


def _unquote(text: str, *, errors: str = "replace") -> str:
    if "%" not in text:
        return text
    return unquote(text, errors=errors)


def _read_options(query: str, *, is_libpq: bool) -> dict[str, str]:
    options: dict[str, str] = {}
    for pair in filter(str.strip, query.split("&")):
        name, _, value = pair.partition("=")
        name = unquote_plus(name.strip())
        # SQLAlchemy writes the blanks between the server's settings as '+', and repeats `host` for several hosts.
        value = (unquote if is_libpq and name != "options" else unquote_plus)(_clean(value))
        is_list = is_libpq and name in {"host", "port"} and name in options
        options[name] = f"{options[name]},{value}" if is_list else value
    return options


def _read_host(text: str, scheme: Scheme, *, is_shown: bool) -> tuple[str, int | None]:
    read = re.fullmatch(r"(\[[0-9A-Za-z:.%]+\]|[^\s:\[\]]*)(?::([0-9]{1,5}))?", text)
    port = int(read[2]) if read and read[2] else None
    if read is None or not (read[1] or scheme.is_libpq) or not (port is None or 0 < port < 65536):
        # Without an '@', the text may be a user and a password whose host was forgotten.
        shown = f"The host {text!r}" if is_shown else "A host"
        raise BadURL(
            f"{shown} in the broker URL is invalid. Write host or host:port, the port from 1 to 65535, or "
            "[address] for IPv6; before it, user:password@ with '@' as %40, '/' as %2F and '?' as %3F."
        )
    return _unquote(read[1].strip("[]")), port
