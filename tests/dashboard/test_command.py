"""`dibs dashboard` as a user starts it: where it listens, whom it lets in, how it ends."""

import signal
import socket
from pathlib import Path

import httpx
import pytest

from dibs.text.commands import install_command
from tests.cli.conftest import Shell
from tests.dashboard.serving import opened, started

TOKEN = "a token that is long enough"


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    """A shell in an empty directory, on SQLite."""
    return Shell(tmp_path)


def test_it_serves_until_it_is_interrupted_though_a_page_is_open(shell: Shell) -> None:
    shell.make_dead("boom")

    with started(shell) as (process, link), opened(link) as client:
        page = client.get("/dead").text
        with client.stream("GET", "/", headers={"accept": "text/event-stream"}) as events:
            lines = events.iter_lines()
            assert next(line for line in lines if line.startswith("event:")) == "event: news"
            process.send_signal(signal.SIGINT)
            code = process.wait(20)
        out, err = process.communicate()

    assert "ValueError: boom" in page
    assert (code, err) == (130, "")
    assert "Traceback" not in out


@pytest.mark.parametrize("app", ["", "tasks:app"])
def test_it_waits_for_a_database_that_is_not_there_and_makes_none(shell: Shell, app: str) -> None:
    with started(shell, *(["--app", app] if app else [])) as (_, link), opened(link) as client:
        early = client.get("/")
        assert not (shell.directory / "queue.db").exists()
        shell.make_empty()
        late = client.get("/")

    assert (early.status_code, late.status_code) == (503, 200)
    assert "There is no database" in early.text


def test_a_port_that_is_taken_is_one_line(shell: Shell) -> None:
    shell.open().close()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]

        said = shell.refused("dashboard", "--bind", f"127.0.0.1:{port}", code=1)

    assert said == f"dibs: 127.0.0.1:{port} is taken by another program. Choose another port with --bind.\n"


@pytest.mark.parametrize("bind", ["5555", "localhost", "127.0.0.1:x", "127.0.0.1:99999", ":80"])
def test_an_address_that_is_none_is_refused(shell: Shell, bind: str) -> None:
    assert "is not an address" in shell.refused("dashboard", "--bind", bind)


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("--token", "no-such-file"), "can't be read"),
        (("--token", "short"), "it needs 16 or more"),
        (("--user", "ann"), "needs a password"),
        (("--password", "short"), "needs --user"),
        (("--user", "ann", "--token", "short"), "either --token"),
    ],
)
def test_a_secret_that_is_none_is_refused(shell: Shell, arguments: tuple[str, ...], why: str) -> None:
    (shell.directory / "short").write_text("abc")

    assert why in shell.refused("dashboard", "--bind", "127.0.0.1:0", *arguments)


def test_a_password_in_the_environment_without_a_user_is_refused(shell: Shell) -> None:
    said = shell.refused("dashboard", "--bind", "127.0.0.1:0", DIBS_DASHBOARD_PASSWORD=TOKEN)

    assert "needs --user" in said
    assert TOKEN not in said


def test_a_secret_is_read_from_a_file_or_the_environment_and_seen_nowhere(shell: Shell) -> None:
    (shell.directory / "token").write_text(f"{TOKEN}\n")
    shell.make_empty()

    for arguments, env in ((("--token", "token"), {}), ((), {"DIBS_DASHBOARD_TOKEN": f"{TOKEN}\r\n"})):
        with started(shell, *arguments, **env) as (process, url):
            without = httpx.get(f"{url}/queues", trust_env=False, timeout=60)
            withit = httpx.get(
                f"{url}/queues", headers={"authorization": f"Bearer {TOKEN}"}, trust_env=False, timeout=60
            )
            title = Path(f"/proc/{process.pid}/cmdline").read_text()
            process.send_signal(signal.SIGINT)
            out, err = process.communicate()

        assert (without.status_code, withit.status_code) == (401, 200)
        assert TOKEN not in title + out + err


def test_without_the_extra_it_says_what_to_install(shell: Shell) -> None:
    (shell.directory / "starlette.py").write_text("raise ModuleNotFoundError('none', name='starlette')\n")

    said = shell.refused("dashboard", "--bind", "127.0.0.1:0", PYTHONPATH=str(shell.directory))

    install = install_command("dashboard")
    assert said == f"dibs: The dashboard needs starlette, which is not installed. Install it: {install}\n"
