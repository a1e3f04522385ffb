"""`Header` in `task_options`."""

from contextvars import ContextVar

import pytest
from django.db import transaction
from django.tasks import task

from dibs import Header
from dibs.django import task_options


@task_options(unique=("customer", Header("tenant")), tags=Header("tenant"))
def export(customer):
    return customer


@pytest.mark.parametrize("on_commit", [False, True])
def test_two_tenants_get_two_jobs(configure, on_commit):
    app, tenant, results = configure(on_commit=on_commit), ContextVar("tenant"), []
    app.on_enqueue(lambda headers: headers.update(tenant=tenant.get()))
    declared = task(export)

    with transaction.atomic():
        for name in "aba":
            tenant.set(name)
            results.append(declared.enqueue(7))

    assert results[0].id == results[2].id != results[1].id
    assert [app.job(result.id).info().tags for result in results[:2]] == [{"tenant": "a"}, {"tenant": "b"}]
