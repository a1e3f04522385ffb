import asyncio
import datetime as dt
import functools
import os
import time

from django.dispatch import receiver
from django.tasks import task
from django.tasks.signals import task_finished
from django.utils import timezone, translation
from shop.models import Order

from dibs import Backoff, Bury, Limit, Retry
from dibs.django import task_options

AT_ONCE = Backoff(first=0)
BARRIER = asyncio.Barrier(2)


class Declined(Exception):
    pass


@receiver(task_finished)
def print_outcome(task_result, **_):
    errors = [error.exception_class.__name__ for error in task_result.errors]
    print(f"finished {task_result.task.name} {task_result.status} {errors[-1:]}\n", end="", flush=True)


@task
def echo(day: dt.date = dt.date.min, extra=None) -> dt.date:
    return day, extra


@task
def decline():
    raise Declined("no money")


@task
def look_up():
    raise Order.DoesNotExist


@task
async def adecline():
    raise Declined("no money")


@task(takes_context=True)
@task_options(retries=2, backoff=AT_ONCE, tags="order")
def flaky(context, order):
    if context.attempt == 1:
        raise Declined
    result = context.task_result
    return context.attempt, result.id, result.status, result.kwargs, result.errors[0].exception_class_path


@task
@task_options(retries=1, backoff=AT_ONCE, retry_on=LookupError, bury_on=KeyError)
def throw(name):
    group = ExceptionGroup("both", [IndexError(), Declined()])
    raise {"index": IndexError, "key": KeyError, "other": Declined, "bury": Bury, "retry": Retry}.get(name, group)


@task
@task_options(retries=3, backoff=AT_ONCE)
def give(name):
    return dt.date.min if name == "date" else "x" * (2**21 if name == "large" else 2**24)


@task
@task_options(unique="customer", limit=Limit("crm", running=1).by("customer"))
def sync(customer):
    return customer


@task
@task_options(expires=0)
def expire():
    pass


@task
def switch_locale():
    before = translation.get_language(), timezone.get_current_timezone_name()
    translation.activate("de")
    timezone.activate("Europe/Berlin")
    return before


def with_client(function):
    @functools.wraps(function)
    def call(*args):
        return function("client", *args)

    return call


@task
@task_options(unique="number")
@with_client
def injected_once(client, number):
    return client, number


@task
@with_client
def injected(client, number):
    return client, number


@task(takes_context=True)
def crash(context):
    print(f"crashing in attempt {context.attempt}", flush=True)
    os._exit(1)


@task
@task_options(timeout=0.2)
def overrun():
    while True:
        time.sleep(0.05)


@task
async def meet():
    await BARRIER.wait()


@task
async def hold():
    print("holding", flush=True)
    await asyncio.Event().wait()


@task(takes_context=True)
def attempt(context):
    return context.attempt
