"""The model that has the dashboard's permissions. It has no table and no migration."""

from typing import Any

from django.db import models

VIEW, CHANGE = "dibs.view_job", "dibs.change_job"


class _NoRows(models.Manager):
    """Lets `dumpdata` and other tools that read every model work without the table."""

    def get_queryset(self) -> Any:
        return super().get_queryset().none()


class Job(models.Model):
    """`view_job` opens the dashboard. `change_job` also allows its actions."""

    id = models.AutoField(primary_key=True)
    objects = _NoRows()

    class Meta:
        managed = False
        base_manager_name = "objects"
        default_permissions = ("view", "change")
