"""Each test builds its own application."""

from shop import create_app
from wsgi import app, web

from dibs.testing import Sandbox


def sign_up(web) -> str:
    job_id = web.test_client().post("/users/7").json["job"]
    app.drain()
    return app.job(job_id).result(timeout=0)


# The worker's entry point has the task and the production settings.
with Sandbox(failures="raise"):
    assert sign_up(web) == "Welcome to the shop, user 7"

# Each test has its own settings, and an empty queue.
for name in ("Acme", "Globex"):
    with Sandbox(failures="raise") as sandbox:
        assert sign_up(create_app({"SHOP_NAME": name})) == f"Welcome to {name}, user 7"
        assert len(sandbox.enqueued()) == 1
