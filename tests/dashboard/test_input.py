"""Secrets, searches and filters as people type and save them, and the commands that pages suggest."""

import html
import re

import pytest

from dibs import BadOption
from dibs.cli.dashboard import _read_secret
from dibs.dashboard.access import Access
from dibs.dashboard.suggestions import Target
from tests.cli.conftest import Shell
from tests.dashboard.scenes import busy
from tests.dashboard.serving import TOKEN, visiting


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_secret_file_is_read_however_it_was_saved(tmp_path, encoding):
    (tmp_path / "token").write_bytes(f"{TOKEN} \r\n\r\n".encode(encoding))

    assert _read_secret(tmp_path / "token\r", "UNUSED") == TOKEN


def test_a_secret_with_a_second_line_is_reported_but_not_shown(monkeypatch, capsys):
    monkeypatch.setenv("SECRET", f"{TOKEN}\n# the token")

    _read_secret(None, "SECRET")

    assert capsys.readouterr().err == "dibs: The secret in $SECRET contains a line break or an invisible character.\n"


def test_blanks_around_a_login_count_on_neither_side():
    access = Access(user="ann\r", password=f"\ufeff{TOKEN}\n")

    assert access.knows("ann ", f" {TOKEN}\u200b")
    assert not access.knows("ann", TOKEN.replace(" ", ""))


def test_a_secret_of_blanks_does_not_open_the_dashboard(monkeypatch):
    monkeypatch.setenv("SECRET", " " * 20)

    for token in (" " * 20, _read_secret(None, "SECRET")):
        with pytest.raises(BadOption):
            Access(token=token)


@pytest.mark.parametrize(
    ("typed", "task"), [("\ufeffit\u200b", "plain"), (" it", "plain"), ("it ", "padded")], ids=ascii
)
def test_a_pasted_id_is_found_and_an_exact_one_comes_first(scene, typed, task):
    scene.send("mail", "plain", id="it")
    scene.send("mail", "padded", id="it ")

    with visiting(scene) as client:
        assert f"<h1><bdi>{task}</bdi>" in client.get("/find", params={"id": typed}, follow_redirects=True).text


@pytest.mark.parametrize("path", ["/jobs", "/dead"])
def test_a_filter_takes_a_short_name_and_suggests_the_nearest(scene, path):
    dead = busy(scene)

    with visiting(scene) as client:
        short = client.get(path, params={"task": "deliver\u200b", "queue": "hooks "}).text
        assert dead in short
        assert set(re.findall('name="task" value="(.*?)"', short)) == {"shop.deliver"}  # also for "Replay all"
        for typo in ({"task": "delivr"}, {"queue": "Hooks"}):
            link = re.search('Did you mean <a href="(.*?)"', client.get(path, params=typo).text)[1]
            assert dead in client.get(link).text


def test_suggested_commands_reach_the_app_and_broker_of_the_dashboard(scene, tmp_path):
    shell, target = Shell(tmp_path), Target("tasks:app", "sqlite:///o'brien $HOME.db")
    shell.ok("enqueue", "tasks:app.fail", "--url", target.url)
    with visiting(scene, target=target) as client:
        (suggested,) = {re.search("<code>(dibs .*?)</code>", client.get(path).text)[1] for path in ("/", "/workers")}

    shell.paste(html.unescape(suggested) + " -p 1 --burst")

    assert "tasks.fail" in shell.paste(target.list_dead())
