"""The dashboard: `path("dibs/", include("dibs.django.urls"))`. A third argument `{"backend": ALIAS}` is optional."""

from django.db import connections, transaction
from django.urls import path

from dibs.django.views import dashboard

# With ATOMIC_REQUESTS and a shared SQLite file, an action would wait for its own request's lock.
_view = dashboard
for _alias in connections:
    _view = transaction.non_atomic_requests(using=_alias)(_view)

app_name = "dibs"
urlpatterns = [path("", _view, name="dashboard"), path("<path:page>", _view)]
