from django.tasks import task

from dibs.django import task_options


@task
@task_options(retries=3, timeout=60, tags="name")
def greet(name):
    return f"Hello, {name}!"
