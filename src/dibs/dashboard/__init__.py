"""The web dashboard. It needs the "dashboard" extra.

    from dibs.dashboard import dashboard

    application = dashboard(app, token="…")     # an ASGI application to serve or mount

Pages work without JavaScript. With it, server-sent events keep them up to date.

Begin with `site.py`, which routes requests after `auth_middleware.py` has authenticated them. `source.py` queries the
app, `pages/` prepares each page, `view.py` renders it, and `watch.py` keeps it live. `actions.py` has the buttons,
and `once.py` keeps them from acting twice. `marks.py` has the little state that a dashboard's processes share.
"""

from dibs.dashboard.mount import dashboard

__all__ = ["dashboard"]
