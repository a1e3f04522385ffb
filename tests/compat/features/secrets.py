"""Encrypted arguments and results."""

from dibs import Secret
from tests.compat import shop
from tests.compat.shop import app, expect, named, result


@app.task
def refresh(password: Secret[str]) -> Secret[str]:
    shop.run()
    return Secret(f"a session for {password.value}")


def store():
    named(refresh, "secret-done").enqueue(Secret("swordfish"))
    shop.wait_for_status("done", "secret-done")


def store_without_worker():
    named(refresh, "secret-ready").enqueue(Secret("swordfish"))


RUN_AT_ONCE = ["secret-ready"]


def finish():
    expect([result(job).value for job in ("secret-done", "secret-ready")], ["a session for swordfish"] * 2)
