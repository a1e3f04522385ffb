"""The dashboard behind a proxy: `--root-path`, and the user that the audit names."""

import re
from contextlib import closing, contextmanager

import httpx
import pytest

from dibs import BadOption
from dibs.dashboard.access import Access
from dibs.dashboard.mount import make_site
from dibs.dashboard.server import below
from tests.cli.conftest import Shell
from tests.dashboard.serving import TOKEN, serving, started
from tests.support.dashboard_forms import token_of

BEARER = ("authorization", f"Bearer {TOKEN}")


@contextmanager
def visiting(scene, root_path="", **access):
    site = make_site(scene.app, Access(**access))
    with (
        serving(below(root_path, site.app)) as url,
        httpx.Client(base_url=url, trust_env=False, timeout=60) as client,
    ):
        yield client
        site.watch.close()


def pause(client, *headers, root=""):
    client.get(f"{root}/queues", headers=list(headers))
    (token,) = (value for name, value in client.cookies.items() if "visitor" in name)
    return client.post(f"{root}/act", data={"do": "pause default", "token": token}, headers=list(headers))


def log_in(client, **fields):
    assert client.post("/login", data={"token": token_of(client.get("/login").text), **fields}).status_code == 303


def users(app):
    return [(each.user, each.is_verified) for each in reversed(app.control.audit())]


def test_the_user_header_counts_only_beside_the_token(scene):
    name = ("x-user", "Zoë".encode())
    with visiting(scene, token=TOKEN, user_header="X-User") as client:
        statuses = [
            pause(client, BEARER, name).status_code,
            pause(client, BEARER).status_code,
            pause(client, BEARER, name, ("x-user", "bob")).status_code,
            pause(client, name).status_code,
        ]
        log_in(client, secret=TOKEN)
        statuses += [
            pause(client, name).status_code,
            pause(client, ("authorization", "Bearer wrong"), name).status_code,
        ]

    assert statuses == [303, 303, 400, 401, 303, 401]
    assert users(scene.app) == [("Zoë", True), (None, False), (None, False)]


def test_the_user_of_a_login_is_verified(scene):
    with visiting(scene, user="ada", password=TOKEN) as client:
        log_in(client, user="ada", secret=TOKEN)
        pause(client)

    assert users(scene.app) == [("ada", True)]


@pytest.mark.parametrize(
    ("access", "message"),
    [
        ({"user_header": "X-User"}, "needs --token"),
        ({"user_header": "X-User", "user": "ada", "password": TOKEN}, "needs --token"),
        ({"user_header": "X-User: ada", "token": TOKEN}, "the name of a header"),
        ({"user_header": "Authorization", "token": TOKEN}, "would write a secret"),
    ],
)
def test_an_unsafe_user_header_is_refused(access, message):
    with pytest.raises(BadOption, match=message):
        Access(**access)


@pytest.mark.parametrize("root", ["/ops/dibs", "/jobs"])
def test_links_have_the_root_path_whether_or_not_the_proxy_strips_it(scene, root):
    with visiting(scene, f"{root}/") as client:
        pages = [client.get(path).text for path in ("/jobs", f"{root}/jobs")]
        links = {link for page in pages for link in re.findall(r'(?:href|src|action)="(/[^"]*)"', page)}
        style = next(link for link in links if ".css" in link)
        statuses = {client.get(path).status_code for path in (root, f"{root}/", style, style.removeprefix(root))}

    assert all("<title>Jobs" in page for page in pages)
    assert [link for link in links if not link.startswith(f"{root}/")] == []
    assert statuses == {200}


@pytest.mark.parametrize("root", ["https://example.com/dibs", "/a//b", "/a b", "/../a", '/"a'])
def test_an_invalid_root_path_is_refused(root):
    with pytest.raises(BadOption, match="a path such as /dibs"):
        below(root, None)


def test_the_command_serves_a_proxy(tmp_path):
    shell = Shell(tmp_path)
    shell.make_empty()

    with (
        started(shell, "--root-path", "/dibs", "--user-header", "X-User", DIBS_DASHBOARD_TOKEN=TOKEN) as (_, url),
        httpx.Client(base_url=url, trust_env=False, timeout=60) as client,
    ):
        answer = pause(client, BEARER, ("x-user", "ada"), root="/dibs")

    assert answer.headers["location"].startswith("/dibs/?")
    with closing(shell.open()) as app:
        (record,) = app.control.audit()
    assert (record.user, record.source, record.origin) == ("ada", "dashboard", "127.0.0.1")
