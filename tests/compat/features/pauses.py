"""The jobs of paused tasks, with and without keys."""

from tests.compat import shop
from tests.compat.shop import HOUR, IS_SQL, app, named


@app.task(unique="number", queue="timed")  # under a leader of 0.3.0, its jobs are delayed every 30 seconds
def invoice(number: int) -> None:
    shop.run()


@app.task
def remind() -> None:
    shop.run()


def store():
    app.control.pause_task(invoice.name)
    app.control.pause_task(remind.name, duration=HOUR)


def start_long_runs():
    """This worker has known the pauses from its start."""
    invoice.using(id="pause-keys").enqueue(1)
    if IS_SQL:  # on RabbitMQ, it is an ordinary delayed message, which returns every 30 seconds
        named(remind, "pause-plain").enqueue()
        shop.wait_for_status("delayed", "pause-plain")


def store_without_worker():
    named(invoice, "pause-unseen").enqueue(2)


def finish():
    app.control.resume_task(invoice.name)
    app.control.resume_task(remind.name)


RUN_LATER = ["pause-keys", "pause-unseen", *(["pause-plain"] if IS_SQL else [])]
