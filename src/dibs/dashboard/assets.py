"""Serves the dashboard's style sheet, script and icon."""

import functools
import hashlib
from importlib import resources
from pathlib import PurePosixPath

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

#: Python asks the system for these. The Windows registry often has text/plain for scripts, which browsers refuse.
_TYPES = {".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml"}


async def serve_asset(request: Request) -> Response:
    """Return a file of `static/`, or raise `HTTPException`."""
    name = request.path_params["name"]
    content = _read_assets().get(name)
    if content is None:
        raise HTTPException(404)
    return Response(content, media_type=_TYPES.get(PurePosixPath(name).suffix))


def fingerprint_assets() -> str:
    """Return a fingerprint of the files, so that browsers can cache them indefinitely."""
    return hashlib.sha256(b"".join(content for _, content in sorted(_read_assets().items()))).hexdigest()[:12]


@functools.cache
def _read_assets() -> dict[str, bytes]:
    folder = resources.files("dibs.dashboard").joinpath("static")  # it may be in a zip file
    return {file.name: file.read_bytes() for file in folder.iterdir()}
