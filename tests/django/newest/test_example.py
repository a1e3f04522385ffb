"""The example project and its dashboard, in a real browser under WSGI and ASGI."""

import socket

import pytest
from playwright.sync_api import expect

from tests.dashboard.conftest import browser  # noqa: F401 -- a fixture
from tests.django.conftest import Project
from tests.support.waiting import TIMEOUT
from tests.support.workers import ROOT

SERVERS = {
    # One synchronous process, which an open stream would block.
    "wsgi": "gunicorn --timeout 0 --bind fd://{} django.core.wsgi:get_wsgi_application()",
    "asgi": "uvicorn --timeout-keep-alive 600 --fd {} --factory django.core.asgi:get_asgi_application",
}


@pytest.fixture(scope="module")
def example(tmp_path_factory):
    with Project(tmp_path_factory.mktemp("example"), ROOT / "examples" / "django") as project:
        project.env |= {"DJANGO_SETTINGS_MODULE": "mysite.settings", "HOME": str(project.elsewhere)}
        project.configure("PASSWORD_HASHERS = ['django.contrib.auth.hashers.MD5PasswordHasher']")
        project.shell("""
            from django.contrib.auth.models import Permission, User
            from django.core.management import call_command
            call_command("migrate")
            call_command("makemigrations", check=True)
            call_command("dumpdata", all=True)
            for name in ("view_job", "change_job", "nothing"):
                user = User.objects.create_user(name, password="secret", is_staff=True)
                user.user_permissions.set(Permission.objects.filter(codename=name))
        """)
        project.worker()
        yield project


@pytest.fixture(scope="module", params=SERVERS)
def address(example, request):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 600)  # browsers open idle connections
        command = SERVERS[request.param].format(listener.fileno()).split()
        example.start("-m", *command, cwd=example.directory, pass_fds=[listener.fileno()])
        return f"http://127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture
def log_in(browser, address):  # noqa: F811
    def log_in(name):
        page = browser.new_page(base_url=address)
        page.set_default_timeout(TIMEOUT * 1000)
        page.goto("/dibs/queues")
        page.get_by_label("Username").fill(name)
        page.locator("[name=password]").fill("secret")
        page.get_by_role("button", name="Log in").click()
        page.wait_for_url("/dibs/queues")
        return page

    yield log_in
    for context in browser.contexts:
        context.close()


def test_the_tests_of_the_example_pass(example):
    assert "Ran 1 test" in example.manage("test", "greetings")


def test_an_ordinary_user_gets_a_greeting_and_sees_no_dashboard(log_in):
    page = log_in("nothing")
    paths = ("", "jobs", "metrics", "find?id=1", "static/dibs.js")

    assert {page.request.get(f"/dibs/{path}").status for path in paths} == {403}
    page.goto("/")
    page.get_by_label("Name").fill("Ada")
    page.get_by_role("button").click()
    expect(page.get_by_text("Hello, Ada!")).to_be_visible()


def test_a_viewer_sees_live_what_an_operator_does_until_the_session_ends(log_in):
    viewer, operator = log_in("view_job"), log_in("change_job")
    expect(viewer.locator("#live")).to_have_text("Live")
    assert viewer.get_by_role("button", name="Pause default").count() == 0
    for page, reason in ((viewer, "read-only"), (operator, "no token")):
        refused = page.request.post("/dibs/act", form={"do": "pause default"})
        assert (refused.status, reason in refused.text()) == (403, True)

    operator.get_by_role("button", name="Pause default").click()
    expect(viewer.get_by_text("paused", exact=True)).to_be_visible()
    operator.get_by_role("button", name="Resume default").click()
    expect(operator.get_by_role("button", name="Pause default")).to_be_visible()

    viewer.context.clear_cookies()
    expect(viewer.get_by_label("Username")).to_be_visible()
    operator.goto("/admin/")
    operator.get_by_role("link", name="Jobs", exact=True).click()
    operator.wait_for_url("/dibs/")
