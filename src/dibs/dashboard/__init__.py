"""The web dashboard. It needs the "dashboard" extra.

    from dibs.dashboard import dashboard

    application = dashboard(app, token="…")     # an ASGI application to serve or mount

Pages work without JavaScript. With it, server-sent events keep them up to date. `source.py` queries the app, `pages/`
prepares each page, `watch.py` polls for all viewers, `gate.py` and `access.py` authenticate, and `site.py` routes.
"""

from __future__ import annotations

from dibs.dashboard.mount import dashboard

__all__ = ["dashboard"]
