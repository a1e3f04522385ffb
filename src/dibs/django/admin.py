"""A link from Django's admin to the dashboard, if that is mounted."""

from typing import Any

from django.contrib import admin
from django.http import Http404, HttpResponseRedirect
from django.urls import NoReverseMatch, reverse

from dibs.django.models import Job


@admin.register(Job)
class JobAdmin(admin.ModelAdmin):
    """The list of jobs is the dashboard."""

    def has_module_permission(self, request: Any) -> Any:
        """Show the link only if it leads somewhere."""
        return _dashboard_url() is not None and super().has_module_permission(request)

    def has_add_permission(self, request: Any) -> Any:  # noqa: ARG002
        """Refuse even a superuser, because there is no table."""
        return False

    def changelist_view(self, request: Any, extra_context: Any = None) -> Any:  # noqa: ARG002
        """Redirect to the dashboard, which checks the permissions."""
        if (url := _dashboard_url()) is None:
            raise Http404("Add path('dibs/', include('dibs.django.urls')) to urlpatterns.")
        return HttpResponseRedirect(url)


def _dashboard_url() -> str | None:
    try:
        return str(reverse("dibs:dashboard"))
    except NoReverseMatch:
        return None
