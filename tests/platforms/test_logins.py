"""A worker gets its password from an executor, and a failed login to PostgreSQL has the server's code."""

from contextlib import closing
from urllib.parse import urlsplit

import pytest

from dibs import AccessRefused, Dibs
from tests.platforms.project import SERVERS

APP = """
from pathlib import Path
from dibs import Dibs

def password():
    Path("asked").touch()
    return {password!r}

app = Dibs(password=password, namespace="logins")
app.queue("default")
"""


@pytest.mark.parametrize("broker", ["sqlite", *(scheme for scheme in SERVERS if scheme != "amqp")])
def test_the_supervisor_gets_the_password_from_an_executor_if_the_broker_has_a_login(project, broker):
    url = SERVERS.get(broker, "sqlite:///queue.db")
    project.write("shop.py", APP.format(password=urlsplit(url).password or ""))

    project.run("dibs", "worker", "shop:app", "-p", "1", "--burst", DIBS_URL=url)

    assert project.has("asked") == (broker != "sqlite")
    if broker != "sqlite":
        missing = urlsplit(url)._replace(path="/missing").geturl()
        with closing(Dibs(missing)) as app, pytest.raises(AccessRefused, match="3D000"):
            app.control.workers()
