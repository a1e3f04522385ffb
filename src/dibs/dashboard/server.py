"""The server of `dibs dashboard`. It runs until a signal ends it."""

import errno
import re
import socket
from collections.abc import Callable
from types import FrameType

import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send

from dibs.dashboard.access import Access
from dibs.dashboard.mount import make_site
from dibs.dashboard.pages import PAGES
from dibs.dashboard.suggestions import Target
from dibs.dashboard.watch import VIEWERS
from dibs.errors import BadOption
lazy from dibs.app import Dibs

#: More connections than viewers, because pages and files are requested too.
_CONNECTIONS = VIEWERS + 100
#: Seconds that a request may take to finish at shutdown.
_GRACE = 3
#: Seconds after which a page opens a new stream, and so learns of a logout in another process.
_STREAM_LIFETIME = 10.0


class DashboardServer:
    """One address with a dashboard behind it."""

    def __init__(
        self,
        app: Dibs,
        host: str,
        port: int,
        access: Access,
        *,
        read_only: bool,
        hide_arguments: bool,
        target: Target,
        root_path: str = "",
    ) -> None:
        """Listen at once, so that a port that is in use fails before anything else starts.

        If `access` has no secret, the dashboard gets a new token, and `address` is a link that logs in with it.

        Raises:
            BadOption: the host or `root_path` is invalid.
            OSError: the address cannot be bound.
        """
        if not access.is_guarded:
            access = Access.with_link()
        self._site = make_site(app, access, read_only=read_only, hide_arguments=hide_arguments, target=target)
        if access.link_token is None:
            self._site.watch.stream_lifetime = _STREAM_LIFETIME
        self._app = below(root_path, self._site.app)
        self._socket = _listen(host, port)
        shown = f"[{host}]" if ":" in host else host
        login = f"login?token={access.link_token}" if access.link_token else ""
        self.address = f"http://{shown}:{self._socket.getsockname()[1]}/{login}"

    def serve(self) -> None:
        """Answer requests until SIGINT or SIGTERM."""
        config = uvicorn.Config(
            self._app,
            ws="none",
            access_log=False,  # addresses contain job ids, the names of tasks, and the link's token
            log_level="error",  # a malformed request gets 400, and is not logged
            server_header=False,
            limit_concurrency=_CONNECTIONS,
            timeout_graceful_shutdown=_GRACE,
        )
        server = _Uvicorn(config, self._site.watch.close)
        with self._socket:
            server.run([self._socket])


class _Uvicorn(uvicorn.Server):
    """Disconnects the viewers at shutdown, which would otherwise wait for open pages."""

    def __init__(self, config: uvicorn.Config, on_exit: Callable[[], None]) -> None:
        super().__init__(config)
        self._on_exit = on_exit

    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        """Start the shutdown."""
        self._on_exit()
        super().handle_exit(sig, frame)


def below(root_path: str, app: ASGIApp) -> ASGIApp:
    """Return `app` with this path before all its links, redirects and cookies.

    A proxy may or may not remove that path from requests.

    Raises:
        BadOption: the path is invalid.
    """
    root = f"/{root_path.strip('/')}".rstrip("/")
    if not re.fullmatch(r"(/(?!\.+(/|$))[A-Za-z0-9._~-]+)*", root):
        raise BadOption("--root-path must be a path such as /dibs, made of letters, digits and the signs . _ ~ -")

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            path = scope["path"]
            if path == root and path not in PAGES:  # below the root /jobs, a stripped "/jobs" is the page of jobs
                path = "/"
            scope = {**scope, "root_path": root, "path": path if path.startswith(f"{root}/") else root + path}
        await app(scope, receive, send)

    return serve if root else app


def _listen(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, backlog=256)
    except TypeError:  # the socket module cannot encode the name
        raise BadOption(f"{host!r} is not a host name.") from None
    except OSError as error:
        why = error.strerror or str(error)
        if error.errno == errno.EADDRINUSE:
            raise OSError(f"{host}:{port} is taken by another program. Choose another port with --bind.") from None
        raise OSError(f"Cannot listen on {host}:{port}: {why}.") from None
