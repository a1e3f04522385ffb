"""Input beyond a limit of `docs/reference/limits.md` is refused, and the error names the limit."""

import sys

import pytest

from dibs import BadOption, BadURL, Dibs, MessageTooLarge
from dibs.cli.main import main
from dibs.client.state import state_of
from dibs.dashboard import dashboard
from dibs.tools.chaos.plan import Plan


@pytest.fixture
def app():
    return Dibs("memory://")


@pytest.mark.parametrize(
    ("url", "limit"),
    [("sqlite:///" + "a" * 65_536, 65_536), ("amqp://user:secret@localhost/" + "é" * 128, 255)],
    ids=["url", "virtual host"],
)
def test_a_url_that_is_too_long_is_refused_without_showing_it(url, limit):
    with pytest.raises(BadURL, match=rf"^.{{,80}}the limit is {limit}\.$"):
        Dibs(url)


def test_huge_headers_are_refused_before_all_are_checked(app):
    headers = {str(number): "x" * 1000 for number in range(2000)} | {"last": object()}

    with pytest.raises(MessageTooLarge, match="at most 65536 fit"):
        app.task(name="work")(lambda: None).using(headers=headers)


def test_numbers_that_mean_no_limit_are_lowered_to_their_limit(app):
    task = app.task(name="work", retries=10**30, timeout=1e300)(lambda: None)

    assert (task.policy.retries, task.policy.timeout) == (sys.maxsize, 400 * 86400)


def test_the_longest_handover_timeout_fits_into_sqlite(tmp_path):
    app = Dibs(f"sqlite:///{tmp_path}/dibs.db", handover_timeout=1e300)

    assert app.task(name="work")(lambda: None).enqueue().status() == "ready"
    assert state_of(app).connection._handover_timeout * 1000 < 2**31
    app.close()


def test_a_chaos_run_has_a_largest_number_of_jobs():
    with pytest.raises(BadOption, match="at most 10,000,000"):
        Plan(seed=1, jobs=10**12, seconds=10)


@pytest.mark.parametrize(
    ("token", "said"), [("x" * 1_000_001, "limit is 1000000"), (10**20, "not int")], ids=range(2)
)
def test_the_dashboards_token_is_a_text_of_limited_length(app, token, said):
    with pytest.raises(BadOption, match=said):
        dashboard(app, token=token)


def test_a_large_file_of_short_lines_is_not_read_as_a_secret(tmp_path, capsys):
    (tmp_path / "token").write_text("line\n" * 300_000)

    code = main(["dashboard", "--url", f"sqlite:///{tmp_path}/dibs.db", "--token", str(tmp_path / "token")])

    assert code == 2
    assert "over 1000000 characters" in capsys.readouterr().err
