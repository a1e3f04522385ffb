"""Serves the dashboard's style sheet, script and icon."""

from __future__ import annotations

from pathlib import Path

from starlette.responses import Response
from starlette.staticfiles import StaticFiles
from starlette.types import Scope

#: Python asks the system for these. The Windows registry often has text/plain for scripts, which browsers refuse.
_TYPES = {".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml"}


class StaticAssets(StaticFiles):
    """The files in `static/`, with media types that do not depend on the machine."""

    def __init__(self) -> None:
        super().__init__(directory=Path(__file__).parent / "static")

    async def get_response(self, path: str, scope: Scope) -> Response:
        """Return a file, or raise `HTTPException`."""
        response = await super().get_response(path, scope)
        if response.status_code == 200 and (media_type := _TYPES.get(Path(path).suffix)):
            response.headers["content-type"] = media_type
        return response
