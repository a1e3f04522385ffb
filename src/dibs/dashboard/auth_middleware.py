"""Middleware for every request: authentication, its cookies, and security headers."""

import re
import secrets
import zlib
from collections.abc import Awaitable, Callable
from urllib.parse import quote

from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from dibs.dashboard.access import SESSION, Access
from dibs.dashboard.marks import Mark
from dibs.errors import BrokerError

#: Resources load only from this origin. Inline scripts and styles are blocked.
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
_HEADERS = {
    "content-security-policy": _POLICY,
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "referrer-policy": "same-origin",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
}
#: These need no session. A logout must also work twice, and while the broker is down.
_OPEN = ("/login", "/logout", "/static/")

Refuse = Callable[[Request, int, str], Response]


class Cookies:
    """The two cookies: the session, and a random visitor token that forms send back.

    Browsers share cookies between the ports of a host, so a cookie's name depends on the dashboard's address.
    """

    def set_session(self, request: Request, response: Response, session: str) -> None:
        """Set the session cookie."""
        self._set(request, response, "session", session, SESSION)

    def drop_session(self, request: Request, response: Response) -> None:
        """Delete the session cookie."""
        response.delete_cookie(_name(request, "session"), path=_path(request))

    def session(self, request: Request) -> str | None:
        """Return the request's session cookie."""
        return request.cookies.get(_name(request, "session"))

    def visitor_sent(self, request: Request) -> str | None:
        """Return the visitor token that the request sent."""
        sent = request.cookies.get(_name(request, "visitor"))
        return sent if sent and re.fullmatch("[0-9a-f]{32}", sent) else None

    def visitor(self, request: Request) -> str:
        """Return the visitor token. If there is none, create one, which the response will set."""
        value = self.visitor_sent(request) or getattr(request.state, "visitor", None) or secrets.token_hex(16)
        request.state.visitor = value
        return value

    def to_set(self, request: Request) -> str | None:
        """Return the header that sets a new visitor token, or None if no new token is needed."""
        value = getattr(request.state, "visitor", None)
        if value is None or self.visitor_sent(request) is not None:
            return None
        response = Response()
        self._set(request, response, "visitor", value, None)
        return response.headers["set-cookie"]

    def _set(self, request: Request, response: Response, kind: str, value: str, age: int | None) -> None:
        response.set_cookie(
            _name(request, kind),
            value,
            max_age=age,
            path=_path(request),
            httponly=True,
            samesite="lax",
            secure=request.url.scheme == "https",
        )


class AuthMiddleware:
    """ASGI middleware that wraps the whole site."""

    def __init__(
        self,
        app: ASGIApp,
        *,
        access: Access,
        cookies: Cookies,
        has_ended: Callable[[Mark], Awaitable[bool]],
        refuse: Refuse,
        unavailable: Callable[[Request, str], Response],
    ) -> None:
        self._app = app
        self._access = access
        self._cookies = cookies
        self._has_ended = has_ended
        self._refuse = refuse
        self._unavailable = unavailable

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request to the app, or reject it."""
        if scope["type"] != "http":
            if scope["type"] == "lifespan":
                await self._app(scope, receive, send)
            return
        scope.setdefault("state", {})
        request = Request(scope, receive)
        inner = scope["path"].removeprefix(scope.get("root_path", "").rstrip("/")) or "/"

        async def answer(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                for name, value in _HEADERS.items():
                    headers[name] = value
                headers["cache-control"] = _caching(inner, message["status"])
                headers["vary"] = "accept, cookie"
                cookie = self._cookies.to_set(request)
                if cookie is not None:
                    headers.append("set-cookie", cookie)
            await send(message)

        stopped = await self._stop(request, inner)
        if stopped is None:
            await self._app(scope, receive, answer)
        else:
            await stopped(scope, receive, answer)

    async def _stop(self, request: Request, inner: str) -> Response | None:
        """Return the response that rejects a request, or None if the request is allowed."""
        if inner.startswith(_OPEN):
            return None
        try:
            if await self._admits(request):
                return self._identify(request)
        except BrokerError as error:
            return self._unavailable(request, str(error))
        wants_page = request.method == "GET" and "text/html" in request.headers.get("accept", "")
        if not wants_page:
            return self._refuse(request, 401, "Log in first: your session is missing or has expired.")
        where = inner + (f"?{request.url.query}" if request.url.query else "")
        root = request.scope.get("root_path", "").rstrip("/")
        return RedirectResponse(f"{root}/login?back={quote(where, safe='/')}", 303)

    async def _admits(self, request: Request) -> bool:
        """Tell whether a request is authorized: by its cookie, or (for programs) by a bearer token."""
        access, authorization = self._access, request.headers.get("authorization")
        if not access.is_guarded:
            return True
        if access.bearer(authorization) is not None:
            return access.has_token(authorization)
        session = request.scope["dibs.session"] = access.read_session(self._cookies.session(request))
        return session is not None and not await self._has_ended(session)

    def _identify(self, request: Request) -> Response | None:
        """Put an admitted user's verified name into the scope, or return the response that rejects the request."""
        access = self._access
        if access.user is not None:
            request.scope["dibs.user"] = access.user
        elif access.user_header and access.has_token(request.headers.get("authorization")):
            names = request.headers.getlist(access.user_header)
            if len(names) > 1:
                return self._refuse(request, 400, f"{access.user_header} came twice. The proxy must overwrite it.")
            request.scope["dibs.user"] = _decoded(names[0]).strip() or None if names else None
        return None


def _decoded(value: str) -> str:
    """Return a header's value as UTF-8, which proxies send. Starlette reads it as Latin-1."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def _caching(inner: str, status: int) -> str:
    # The URL of a static file changes with its content.
    return "public, max-age=31536000, immutable" if inner.startswith("/static/") and status == 200 else "no-store"


def _name(request: Request, kind: str) -> str:
    # Not the server's own port: two tunnels may both end at 5555, and a load balancer may spread over several ports.
    address = f"{request.headers.get('host', '')}{_path(request)}"
    return f"dibs-{kind}-{zlib.crc32(address.encode('utf-8', 'replace')):08x}"


def _path(request: Request) -> str:
    return request.scope.get("root_path", "").rstrip("/") or "/"
