"""`dibs dashboard`: serve the web dashboard."""

import argparse
import os
import sys
from pathlib import Path

from dibs.cli.input.arguments import add_broker, open_app
from dibs.cli.input.lines import read_lines
from dibs.errors import BadArguments, BadOption, UsageError
from dibs.model.url import mask
from dibs.text.commands import install_command
from dibs.text.escaping import trimmed
lazy from dibs.dashboard.access import Access
lazy from dibs.dashboard.server import DashboardServer
lazy from dibs.dashboard.suggestions import Target

#: The default address, which only this machine can reach.
_BIND = "127.0.0.1:5555"
#: A longer file is not a secret, so its path is a mistake.
_LONGEST_SECRET = 1_000_000

DESCRIPTION = """\
Serve the web dashboard, and Prometheus metrics at /metrics. This needs the
"dashboard" extra.

It prints a link that logs you in with a new token. For a login that survives a
restart, give it a token, or a user and a password. Secrets are read from a file
or the environment, because other users of the machine can see command lines.

With --user-header, the audit records the name in that header. It counts only
in a request with "Authorization: Bearer TOKEN", never with a login cookie. The
proxy must check the login, add the token, and overwrite the header.
"""
EPILOG = """\
environment:
  DIBS_DASHBOARD_TOKEN     the token itself, instead of --token
  DIBS_DASHBOARD_PASSWORD  the password itself, instead of --password
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("--bind", default=_BIND, metavar="HOST:PORT", help=f"address to listen on (default: {_BIND})")
    parser.add_argument(
        "--token",
        type=Path,
        metavar="FILE",
        help="file with the access token, at least 16 characters",
    )
    parser.add_argument("--user", metavar="NAME", help="user name for the login; requires a password")
    parser.add_argument("--password", type=Path, metavar="FILE", help="file with the password, at least 8 characters")
    parser.add_argument(
        "--user-header", metavar="NAME", help="header in which a proxy names the user; requires a token"
    )
    parser.add_argument("--root-path", default="", metavar="PATH", help="path at which a proxy serves it: /dibs")
    parser.add_argument("--read-only", action="store_true", help="disable all actions")
    parser.add_argument(
        "--hide-arguments", action="store_true", help="hide the arguments, tags, headers, streams and results of jobs"
    )
    add_broker(parser)


def run(options: argparse.Namespace) -> int:
    """Serve until a signal ends it."""
    try:
        make_server = DashboardServer  # imports the extra
    except ModuleNotFoundError as error:
        raise UsageError(
            f"The dashboard needs {error.name}, which is not installed. Install it: {install_command('dashboard')}"
        ) from None

    host, port = read_address(options.bind)
    access = _read_access(options)
    target = Target(options.app or None, options.url)
    with open_app(options) as app:
        server = make_server(
            app,
            host,
            port,
            access,
            read_only=options.read_only,
            hide_arguments=options.hide_arguments,
            target=target,
            root_path=options.root_path,
        )
        # Not `broker.location`, because the broker may be unreachable.
        print(f"dibs dashboard at {server.address} shows {mask(app.url)}; press Ctrl-C to stop", flush=True)
        server.serve()
    return 0


def read_address(text: str) -> tuple[str, int]:
    """Read HOST:PORT, or [HOST]:PORT.

    Raises:
        BadOption: the text has neither form.
    """
    host, colon, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if not colon or not host or not host.isprintable() or not port.isdecimal() or float(port) > 65535:
        raise BadOption(f"--bind {text!r} is not an address. Write HOST:PORT, as in {_BIND} or [::1]:5555.")
    return host, int(float(port))


def _read_access(options: argparse.Namespace) -> Access:
    if options.user is None:
        if options.password is not None:
            raise BadOption("--password needs --user.")
        if os.environ.get("DIBS_DASHBOARD_PASSWORD"):
            raise BadOption("$DIBS_DASHBOARD_PASSWORD needs --user. Name the user, or unset the variable.")
    token = _read_secret(options.token, "DIBS_DASHBOARD_TOKEN") if options.user is None else None
    if options.user is not None and options.token is not None:
        raise BadOption("Give either --token, or --user and --password.")
    password = _read_secret(options.password, "DIBS_DASHBOARD_PASSWORD") if options.user is not None else None
    if options.user is not None and password is None:
        raise BadOption("--user needs a password: --password FILE, or $DIBS_DASHBOARD_PASSWORD.")
    return Access(token=token, user=options.user, password=password, user_header=options.user_header)


def _read_secret(path: Path | None, variable: str) -> str | None:
    """Return the secret from a file, or else from an environment variable. None if neither was given."""
    if path is None:
        secret = os.environ.get(variable)
        if not secret:
            return None
    else:
        secret = _read_file(path if os.path.lexists(path) else Path(trimmed(str(path))))
    secret = trimmed(secret)  # an empty secret is too short; it must not count as missing
    if not secret.isprintable():
        where = path or f"${variable}"
        print(f"dibs: The secret in {where} contains a line break or an invisible character.", file=sys.stderr)
    return secret


def _read_file(path: Path) -> str:
    found: list[str] = []
    size = 0
    try:
        with path.open("rb") as file:
            for lines in read_lines(file.fileno(), longest=_LONGEST_SECRET):
                found += lines
                if (size := size + sum(map(len, lines)) + len(lines)) > _LONGEST_SECRET + 1:
                    raise BadOption(f"{path} has over {_LONGEST_SECRET} characters. It must contain only the secret.")
    except OSError as error:
        raise BadOption(f"{path} can't be read: {error.strerror}.") from None
    except BadArguments as error:
        raise BadOption(f"{path} can't be read: {error}") from None
    return "\n".join(found)
