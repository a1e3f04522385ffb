"""The public entry point: the dashboard of an app as an ASGI application."""

from starlette.applications import Starlette

from dibs.app import Dibs
from dibs.dashboard.access import Access
from dibs.dashboard.auth_middleware import Cookies
from dibs.dashboard.site import Site
from dibs.dashboard.source import DataSource
from dibs.dashboard.suggestions import Target
from dibs.errors import BadOption

#: Seconds. A server waits for open responses before it stops or reloads, and does not tell a mounted application.
_STREAM_LIFETIME = 3.0


def dashboard(
    app: Dibs,
    *,
    token: str | None = None,
    user: str | None = None,
    password: str | None = None,
    is_guarded: bool = False,
    read_only: bool = False,
    hide_arguments: bool = False,
    polling: bool = False,
    import_path: str | None = None,
) -> Starlette:
    """Return the dashboard of `app` as an ASGI application to serve or mount.

    Args:
        app: the app to show.
        token: an access token of at least 16 characters. Programs send it as `Authorization: Bearer …`.
        user, password: a login, instead of the token. The password needs at least 8 characters.
        is_guarded: the surrounding application authenticates users, so the dashboard needs no login.
        read_only: disable all actions.
        hide_arguments: hide the arguments, tags, headers, checkpoints, snooze reasons, streams and results of jobs,
            and disable the search by tag.
        polling: pages ask for updates every two seconds, for a server or proxy that cannot keep a stream open.
        import_path: the app as `module:app`, for the commands that pages suggest.

    Raises:
        BadOption: no authentication is configured, or a secret is too short.
    """
    access = Access(token=token, user=user, password=password)
    if not access.is_guarded and not is_guarded:
        raise BadOption(
            "A mounted dashboard needs a token, or a user and a password. If the surrounding application "
            "authenticates users, pass is_guarded=True."
        )
    target = Target(import_path) if import_path else None
    site = make_site(app, access, read_only=read_only, hide_arguments=hide_arguments, polling=polling, target=target)
    site.watch.stream_lifetime = _STREAM_LIFETIME
    return site.app


def make_site(
    app: Dibs,
    access: Access,
    *,
    read_only: bool = False,
    hide_arguments: bool = False,
    polling: bool = False,
    target: Target | None = None,
) -> Site:
    """Return the site that serves the dashboard of `app`.

    Args:
        app: whose queues are shown.
        access: the credentials that it requires.
        read_only, hide_arguments, polling: see `dashboard`.
        target: for the commands that pages suggest.
    """
    return Site(
        DataSource(app, hides_arguments=hide_arguments),
        access,
        is_read_only=read_only,
        is_polling=polling,
        cookies=Cookies(),
        target=target or Target(),
    )
