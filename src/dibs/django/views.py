"""Serves the dashboard's ASGI application from an ordinary view, behind Django's login and permissions.

Pages poll for updates. A stream would occupy a WSGI worker, and would outlive its user's permissions.
"""

import asyncio
import functools
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from asgiref.sync import async_to_sync
from django.conf import global_settings, settings
from django.contrib.auth.decorators import login_not_required
from django.contrib.auth.views import redirect_to_login
from django.core.exceptions import PermissionDenied
from django.http import HttpResponse
from django.urls import NoReverseMatch, is_valid_path, reverse
from django.views.decorators.csrf import csrf_exempt

from dibs.django.models import CHANGE, VIEW
from dibs.django.registry import app_for
lazy from dibs.dashboard import dashboard as make_site

_MISSING = b"The dashboard needs Jinja and Starlette. Install them: python -m pip install jinja2 starlette\n"


@csrf_exempt  # the dashboard checks the origin and its own token
@login_not_required  # the view redirects by itself
def dashboard(request: Any, page: str = "", backend: str = "default") -> Any:
    """Answer any request below the dashboard's path."""
    if not request.user.is_authenticated:
        if page == "find" and not request.GET:  # an open page asks this to learn that its session has ended
            return HttpResponse(status=401)
        return redirect_to_login(request.get_full_path(), _login_url())
    may_act = request.user.has_perm(CHANGE)
    if not may_act and not request.user.has_perm(VIEW):
        raise PermissionDenied
    try:
        site = _site(backend, read_only=not may_act)
    except ModuleNotFoundError:
        return HttpResponse(_MISSING, status=501, content_type="text/plain")
    return async_to_sync(_forward)(site, _scope(request, page), request.body)


def _login_url() -> Any:
    """Return `LOGIN_URL`, or the admin's login if the project has no other."""
    if settings.LOGIN_URL == global_settings.LOGIN_URL and not is_valid_path(settings.LOGIN_URL):
        with suppress(NoReverseMatch):
            return reverse("admin:login")
    return settings.LOGIN_URL


@functools.cache
def _site(alias: str, *, read_only: bool) -> Any:
    app = app_for(alias)
    return make_site(app, is_guarded=True, read_only=read_only, polling=True, import_path=app.import_path)


def _scope(request: Any, page: str) -> dict[str, Any]:
    headers = {name.lower(): value for name, value in request.headers.items()} | {"host": request.get_host()}
    root = quote(request.path.removesuffix(page).rstrip("/"))
    return {
        "type": "http",
        "method": request.method,
        "scheme": request.scheme,
        "client": (address, 0) if (address := request.META.get("REMOTE_ADDR")) else None,
        "dibs.user": str(request.user.get_username()),
        "root_path": root,
        "path": f"{root}/{page}",
        "query_string": request.GET.urlencode().encode(),
        "headers": [(name.encode(), str(value).encode("latin-1", "replace")) for name, value in headers.items()],
    }


async def _forward(site: Any, scope: dict[str, Any], body: bytes) -> HttpResponse:
    response = HttpResponse()
    received: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    received.put_nowait({"type": "http.request", "body": body})

    async def send(message: dict[str, Any]) -> None:
        response.status_code = message.get("status", response.status_code)
        for name, value in message.get("headers", ()):
            if name == b"set-cookie":
                response.cookies.load(value.decode("latin-1"))
            else:
                response[name.decode()] = value.decode("latin-1")
        response.write(message.get("body", b""))

    await site(scope, received.get, send)
    return response
