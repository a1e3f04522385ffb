"""Serves the dashboard below a path, behind a proxy that may or may not remove that path from requests."""

from __future__ import annotations

import re

from starlette.types import ASGIApp, Receive, Scope, Send

from dibs.dashboard.pages import PAGES
from dibs.errors import BadOption


def below(root_path: str, app: ASGIApp) -> ASGIApp:
    """Return `app` with this path before all its links, redirects and cookies.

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
