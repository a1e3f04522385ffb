"""The dashboard as an ASGI application: addresses, forms, answers."""

import asyncio
import datetime as dt
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any
from urllib.parse import parse_qs, parse_qsl, urlencode, urlsplit

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response, StreamingResponse
from starlette.routing import Mount, Route

from dibs.dashboard.access import SESSION, Access, refusal
from dibs.dashboard.actions import ACTIONS, carry_out, message_for
from dibs.dashboard.assets import serve_asset
from dibs.dashboard.auth_middleware import AuthMiddleware, Cookies
from dibs.dashboard.forms import Confirmation, Form
from dibs.dashboard.marks import Mark, Marks
from dibs.dashboard.once import AGAIN, act_once
from dibs.dashboard.page import read_name, read_query
from dibs.dashboard.pages import PAGES
from dibs.dashboard.source import DataSource
from dibs.dashboard.suggestions import Target
from dibs.dashboard.view import FILTERED, PageView, Renderer, read_typed
from dibs.dashboard.watch import Broadcaster, PageUpdate, encode_last, stream
from dibs.dashboard.zones import ZONE_COOKIE, read_zone, showing
from dibs.errors import BrokerBusy, BrokerError, DibsError, UsageError
from dibs.metrics.exposition import CONTENT_TYPE, render
from dibs.metrics.families import QueueAges, of_queues, of_workers
from dibs.metrics.limits import of_limits
from dibs.model.message import now_ms
from dibs.operations.actions.audit import acting
from dibs.operations.tag_search import is_term
from dibs.process.threads import wrap_future
from dibs.text.spelling import full_task_name

#: The largest form in bytes: enough for some hundred selected dead letters.
_FORM_BYTES = 1024 * 1024
_FORM_FIELDS = 2000
#: Seconds that a page waits for the broker. It then shows the reason, and keeps trying.
_TIMEOUT = 8.0
#: Seconds that a scrape waits for the ledger, the limits and the schedules.
_SCRAPE_TIMEOUT = 3.0
#: Threads that call the broker: one for the poller and three for a scrape, which leaves some for pages.
_THREADS = 6
#: The most addresses with a login attempt in progress.
_MOST_LOGINS = 32
#: The query parameters that report an action. They do not change the view.
_DID = ("did", "n", "others", "again")
#: The fields that the page of a question adds to its form.
_NOT_KEPT = ("token", "once", "sure", "number")
#: Seconds between the looks of a repeated form for the outcome of the first.
_OUTCOME_PERIOD = 0.1
_UNSHARED_LOGOUT = (
    "You are logged out, but the broker could not record it. A copy of your cookie may still work in another process "
    "of the dashboard, or after its restart. To end all sessions, change the token or password."
)
#: The pages that have buttons for many jobs.
_LISTS = ("/jobs", "/dead")
_ERRORS = {400: "Bad request", 403: "Not allowed", 404: "Page not found", 405: "Method not allowed"}


class Site:
    """The ASGI application's routes and their shared state."""

    def __init__(
        self,
        source: DataSource,
        access: Access,
        *,
        is_read_only: bool,
        cookies: Cookies,
        target: Target,
        is_polling: bool = False,
    ) -> None:
        self._source = source
        self._access = access
        self._is_read_only = is_read_only
        self._is_polling = is_polling
        self._cookies = cookies
        self._logouts, self._sent_forms = Marks(source), Marks(source)
        self._ages = QueueAges(now_ms())
        self._renderer = Renderer(source, is_read_only=is_read_only, has_login=access.is_guarded, target=target)
        self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix="dibs-dashboard")
        #: The addresses with a login attempt in progress.
        self._logging_in: set[str] = set()
        self.watch = Broadcaster(self._renderer.regions, source.why_late, self._threads)
        self.app = Starlette(
            routes=[
                *(Route(path, self._page, methods=["GET"]) for path in PAGES),
                Route("/find", self._find, methods=["GET"]),
                Route("/metrics", self._metrics, methods=["GET"]),
                Route("/act", self._act, methods=["POST"]),
                Route("/login", self._show_login, methods=["GET"]),
                Route("/login", self._log_in, methods=["POST"]),
                Route("/logout", self._log_out, methods=["POST"]),
                Mount("/static", routes=[Route("/{name}", serve_asset, methods=["GET"])]),
            ],
            middleware=[
                Middleware(
                    AuthMiddleware,
                    access=access,
                    cookies=cookies,
                    has_ended=self._has_ended,
                    refuse=self._error,
                    unavailable=self._unavailable,
                )
            ],
            exception_handlers={
                HTTPException: self._on_http_error,
                DibsError: self._on_dibs_error,
                ClientDisconnect: self._on_disconnect,
                Exception: self._on_fault,
            },
        )

    # Reading

    async def _page(self, request: Request) -> Response:
        pairs = [pair for pair in request.query_params.multi_items() if pair[0] not in _DID]
        path = _inner_path(request)
        if _wants_events(request):
            view = _view(request, path, pairs)
            if self._is_polling:
                return Response(await self.watch.poll_once(view), media_type="text/event-stream")
            return self._stream(request, view)
        try:
            return await self._show_page(request, _view(request, path, pairs))
        except UsageError as error:
            if path not in FILTERED:
                raise
            typed = PageView(path, read_typed(PAGES[path].query, pairs), _root(request), _zone(request))
            return await self._show_beside(
                request, error, partial(self._renderer.page_with_problem, typed, str(error))
            )

    async def _show_page(self, request: Request, view: PageView) -> Response:
        did = message_for(*map(request.query_params.get, _DID))
        more = {"token": self._cookies.visitor(request), "did": did}
        try:
            asked = self._in_thread(lambda: self._renderer.page(view, **more))
            return HTMLResponse(await asyncio.wait_for(asked, _TIMEOUT))
        except BrokerError as error:
            why = str(error)
        except TimeoutError:
            why = self._source.why_late(_TIMEOUT)
        return HTMLResponse(self._renderer.page_without(view, why, **more), 503)

    def _stream(self, request: Request, view: PageView) -> Response:
        if self.watch.is_full:
            raise HTTPException(503, "Too many pages are open. Close some.")
        headers = {"x-accel-buffering": "no"}  # nginx would keep events back
        session = request.scope.get("dibs.session")
        events = stream(self.watch, view, lambda: session is not None and self._is_over(session))
        return StreamingResponse(events, media_type="text/event-stream", headers=headers)

    async def _find(self, request: Request) -> Response:
        """Redirect to the job with this id, or to the jobs with these tags or arguments, or of this task."""
        wanted = read_name(request.query_params.get("id", ""))
        root = _root(request)
        if not wanted or not wanted.isprintable():
            return RedirectResponse(f"{root}/jobs", 303)
        if job := await self._in_thread(lambda: self._source.job(wanted)):
            return RedirectResponse(
                f"{root}/job?{urlencode({'id': job.id if job.id == wanted.strip() else wanted})}", 303
            )
        if is_term(wanted):
            return RedirectResponse(f"{root}/jobs?{urlencode({'tags': wanted})}", 303)
        tasks = await self._in_thread(self._source.all_tasks)
        name = full_task_name(wanted, tasks)
        fitting = [name] if name in tasks else [task for task in tasks if wanted.strip().lower() in task.lower()]
        query = {"task": fitting[0]} if len(fitting) == 1 else {"missing": wanted.strip()}
        return RedirectResponse(f"{root}/jobs?{urlencode(query)}", 303)

    async def _metrics(self, request: Request) -> Response:
        """Serve the metrics of queues and workers to Prometheus."""
        del request
        try:
            snapshot = await asyncio.wait_for(self._in_thread(self._source.status), _TIMEOUT)
        except TimeoutError:
            raise HTTPException(503, self._source.why_late(_TIMEOUT)) from None
        since, gate, schedules = await asyncio.gather(
            self._if_available(lambda: self._source.ready_since(snapshot)),
            self._if_available(self._source.limits.get),
            self._if_available(self._source.schedule_metrics.get),
        )
        families = [
            *of_queues(snapshot.queues, self._ages.measure(snapshot.queues, since or {}, snapshot.at, gate)),
            *of_workers(snapshot.workers),
            *of_limits(gate, [queue.name for queue in snapshot.queues]),
            *(schedules or ()),
        ]
        return Response(render(families), media_type=CONTENT_TYPE)

    async def _if_available(self, call: Callable[[], Any], seconds: float = _SCRAPE_TIMEOUT) -> Any:
        """Return None if a call fails or is slow, so that the request still gets an answer."""
        try:
            return await asyncio.wait_for(self._in_thread(call), seconds)
        except TimeoutError, BrokerError:
            return None

    # Writing

    async def _act(self, request: Request) -> Response:
        if self._is_read_only:
            raise HTTPException(403, "This dashboard is read-only.")
        form = await self._read_form(request)
        name, _, rest = form.one("do").partition(" ")
        if name == "stack":
            return await self._show_stack(request, form, rest)
        action = ACTIONS.get(name)
        if action is None:
            raise HTTPException(400, "Unknown action.")
        if rest:
            form = Form({**form.fields, action.subject: [rest]})
        try:
            if action.question is not None and "sure" not in form.fields:
                return await self._ask(request, form, action.question, action.verb)
            return await self._carry_out(request, form, name)
        except UsageError as error:
            if action.question is not None and "sure" in form.fields and "number" in form.fields:
                return await self._ask(request, form, action.question, action.verb, problem=str(error))
            return await self._show_list_again(request, form, error)

    async def _carry_out(self, request: Request, form: Form, name: str) -> Response:
        in_zone = showing(_zone(request))
        origin = request.client.host if request.client else None
        actor = acting("dashboard", user=request.scope.get("dibs.user"), origin=origin)
        act = actor(in_zone(lambda: urlencode(carry_out(name, self._source, form))))
        if "once" in form.fields and (ACTIONS[name].question or ACTIONS[name].counts_once):
            did = await self._act_once(form, act)
        else:
            did = await self._in_thread(act)
        self._source.forget()
        back = _back(form)
        return RedirectResponse(f"{_root(request)}{back}{'&' if '?' in back else '?'}{did}", 303)

    async def _act_once(self, form: Form, act: Callable[[], str]) -> str:
        """Return the outcome of a form. After a double click, the browser shows only the answer to the second."""
        deadline = time.monotonic() + _TIMEOUT
        while (did := await self._in_thread(partial(act_once, self._sent_forms, form, act))) is None:
            if time.monotonic() > deadline:
                return AGAIN
            await asyncio.sleep(_OUTCOME_PERIOD)
        return str(did)

    async def _show_stack(self, request: Request, form: Form, job_id: str) -> Response:
        """Ask a worker for a job's stack. It is an action, because it makes the worker do something."""
        stack = await self._in_thread(lambda: self._source.control.stack(job_id))
        more = {"stack": stack, "back": _back(form), "token": self._cookies.visitor(request)}
        with showing(_zone(request)):
            return HTMLResponse(self._renderer.message("stack.html", _root(request), **more))

    async def _ask(
        self,
        request: Request,
        form: Form,
        ask: Callable[[DataSource, Form], Confirmation],
        verb: str,
        problem: str = "",
    ) -> Response:
        """Return the page that asks for confirmation. With a `problem`, it asks again and keeps the typed number."""
        asked = Form({name: values for name, values in form.fields.items() if name not in _NOT_KEPT})
        question = await self._in_thread(showing(_zone(request))(lambda: ask(self._source, asked)))
        fields = {**asked.fields, **{name: [str(value)] for name, value in question.about.items()}}
        kept = [(name, value) for name, values in fields.items() for value in values]
        html = self._renderer.message(
            "confirm.html",
            _root(request),
            question=question,
            verb=verb,
            kept=kept,
            problem=problem,
            typed=form.optional("number"),
            back=_back(form),
            token=self._cookies.visitor(request),
        )
        return HTMLResponse(html, 400 if problem else 200)

    async def _read_form(self, request: Request) -> Form:
        """Return a form that came from a page of ours.

        Raises:
            HTTPException: it did not, or is none.
        """
        body = b""
        async for chunk in request.stream():
            body += chunk
            if len(body) > _FORM_BYTES:
                raise HTTPException(413, f"The form is larger than {_FORM_BYTES} bytes.")
        try:
            fields = parse_qs(body.decode(), keep_blank_values=True, max_num_fields=_FORM_FIELDS)
        except ValueError:
            raise HTTPException(400, "The request is not a valid form.") from None
        why = refusal(request.headers, self._cookies.visitor_sent(request), fields.get("token", [""])[0])
        if why is not None:
            raise HTTPException(403, f"This form was not accepted, and nothing was done. {why} Reload the page.")
        return Form(fields)

    # Logging in

    async def _show_login(self, request: Request) -> Response:
        if (token := request.query_params.get("token")) is None:
            return self._login_page(request, None)
        # A redirect takes the token out of the address bar, also a wrong one. Only the link's token counts here: a
        # lasting one must not be put into addresses, which proxies log.
        response = RedirectResponse(f"{_root(request)}/", 303)
        if self._access.link_token and self._access.knows("", token):
            session = self._access.read_session(self._cookies.session(request))
            if session is None or self._is_over(session):  # a logout could not end a session that was replaced
                self._cookies.set_session(request, response, self._access.issue())
        return response

    async def _log_in(self, request: Request) -> Response:
        form = await self._read_form(request)
        user, secret = (form.optional(name) for name in ("user", "secret"))
        client = request.client.host if request.client else ""
        if client in self._logging_in or len(self._logging_in) >= _MOST_LOGINS:
            raise HTTPException(429, "Too many login attempts. Try again in a second.")
        if not self._access.knows(user, secret):
            self._logging_in.add(client)
            try:
                await asyncio.sleep(
                    1.0
                )  # one guess a second per address, so that an attacker locks no other user out
            finally:
                self._logging_in.remove(client)
            return self._login_page(request, "Login failed. Check your credentials.", 403)
        response = RedirectResponse(f"{_root(request)}{_back(form)}", 303)
        self._cookies.set_session(request, response, self._access.issue())
        return response

    async def _log_out(self, request: Request) -> Response:
        await self._read_form(request)
        response: Response = RedirectResponse(f"{_root(request)}/login", 303)
        session = self._access.read_session(self._cookies.session(request))
        if session is not None and not await self._end(session):
            response = self._login_page(request, _UNSHARED_LOGOUT)
        self._cookies.drop_session(request, response)
        return response

    async def _end(self, session: Mark) -> bool:
        """End a session, and tell whether that holds in every process that would accept it."""
        self._logouts.remember(session, "ended")
        if self._access.link_token:  # no other process knows that token
            return True
        return bool(await self._if_available(partial(self._logouts.put, session, "ended"), _TIMEOUT))

    def _is_over(self, session: Mark) -> bool:
        """Tell whether a session has expired, or was ended in this process."""
        return self._logouts.is_known(session) or time.time() > session.at / 1000 + SESSION

    async def _has_ended(self, session: Mark) -> bool:
        """Tell whether any process has ended a session. Raises `BrokerError` if that is unknown."""
        if (is_over := self._is_over(session)) or self._access.link_token:
            return is_over
        try:
            return await asyncio.wait_for(self._in_thread(partial(self._logouts.get, session)), _TIMEOUT) is not None
        except TimeoutError:
            raise BrokerBusy(self._source.why_late(_TIMEOUT)) from None

    def _login_page(self, request: Request, wrong: str | None, status: int = 200) -> Response:
        html = self._renderer.message(
            "login.html",
            _root(request),
            wrong=wrong,
            has_link=self._access.link_token is not None,
            asks_user=self._access.user is not None,
            back=_checked(request.query_params.get("back", "/")),
            token=self._cookies.visitor(request),
        )
        return HTMLResponse(html, status)

    # Errors

    async def _show_list_again(self, request: Request, form: Form, error: UsageError) -> Response:
        """Show an error beside the buttons of the list that sent the form. Raise it for any other page."""
        path, _, query = _back(form).partition("?")
        if path not in _LISTS:
            raise error

        def render(**more: Any) -> str:
            return self._renderer.page(_view(request, path, parse_qsl(query)), refusal=str(error), **more)

        return await self._show_beside(request, error, render)

    async def _show_beside(self, request: Request, error: UsageError, render: Callable[..., str]) -> Response:
        """Return a page that has an error beside its form. Raise the error if that page is unavailable."""
        page = partial(render, token=self._cookies.visitor(request), did=None)
        try:
            return HTMLResponse(await asyncio.wait_for(self._in_thread(page), _TIMEOUT), 400)
        except DibsError, TimeoutError:
            raise error from None

    def _unavailable(self, request: Request, why: str) -> Response:
        """Answer a session that cannot be checked, without any data. An open page keeps trying."""
        path = _inner_path(request)
        if path not in PAGES:
            return self._error(request, 503, why)
        if _wants_events(request):
            return Response(encode_last(PageUpdate(gone=why)), media_type="text/event-stream")
        view = PageView(path, read_typed(PAGES[path].query, request.query_params.multi_items()), _root(request))
        return HTMLResponse(
            self._renderer.page_without(view, why, token=self._cookies.visitor(request), did=None), 503
        )

    async def _on_http_error(self, request: Request, error: Exception) -> Response:
        assert isinstance(error, HTTPException)
        return self._error(request, error.status_code, error.detail, error.headers)

    async def _on_dibs_error(self, request: Request, error: Exception) -> Response:
        return self._error(request, 503 if isinstance(error, BrokerError) else 400, str(error))

    async def _on_disconnect(self, request: Request, error: Exception) -> Response:
        del request, error
        return Response(status_code=400)  # the client has disconnected

    async def _on_fault(self, request: Request, error: Exception) -> Response:
        del error  # the ASGI server logs it
        return self._error(request, 500, "Internal error. See the dashboard's log.")

    def _error(self, request: Request, status: int, text: str, headers: Mapping[str, str] | None = None) -> Response:
        title = _ERRORS.get(status, "Request failed")
        html = self._renderer.message("error.html", _root(request), status=status, title=title, text=text)
        return HTMLResponse(html, status, headers)

    async def _in_thread(self, call: Callable[[], Any]) -> Any:
        return await wrap_future(self._threads.submit(call))


def _view(request: Request, path: str, pairs: Iterable[tuple[str, str]]) -> PageView:
    return PageView(path, read_query(PAGES[path].query, pairs), _root(request), _zone(request))


def _wants_events(request: Request) -> bool:
    return "text/event-stream" in request.headers.get("accept", "")


def _root(request: Request) -> str:
    root: str = request.scope.get("root_path", "")
    return root.rstrip("/")


def _zone(request: Request) -> dt.tzinfo | None:
    return read_zone(request.cookies.get(ZONE_COOKIE))


def _inner_path(request: Request) -> str:
    """Return the path below the root."""
    path: str = request.scope["path"]
    return path.removeprefix(_root(request)) or "/"


def _back(form: Form) -> str:
    return _checked((form.fields.get("back") or ["/"])[0])


def _checked(back: str) -> str:
    """Return the address if it is a page of this dashboard, or else that of the overview."""
    try:
        parts = urlsplit(back)
    except ValueError:
        return "/"
    if parts.scheme or parts.netloc or parts.path not in PAGES or not back.isprintable():
        return "/"
    return parts.path + (f"?{parts.query}" if parts.query else "")
