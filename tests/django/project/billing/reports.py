from django.tasks import task


@task
def report():
    return "reported"
