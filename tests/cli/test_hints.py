"""Hints: the nearest name after a typo, and commands that work when they are pasted into a shell."""

from contextlib import closing

import pytest

from dibs.cli.main import _parser
from tests.support.waiting import job, until

ODD = "-o'brien $(touch ran)"


def test_a_task_is_found_by_its_short_name_without_the_app(shell, shared_world):
    broker = shared_world.open()
    broker.send([job("mail", id="it", task="shop.resize"), job("mail", task="shop.other")])
    until(lambda: len(broker.ledger.tasks()) == 2)
    namespace = getattr(shared_world, "namespace", "")
    (shell.directory / "bare.py").write_text(f"import dibs\napp = dibs.Dibs(namespace={namespace!r})")

    ran = shell.ok("jobs", "--task", "resize", "-q", "mail ", "--json", DIBS_URL=shared_world.url, DIBS_APP="bare")

    assert ([info["id"] for info in ran.json()["jobs"]], ran.err) == (["it"], "")


@pytest.mark.parametrize(
    "words",
    [
        "jobs -q",
        "queues",
        "status",
        "pause",
        "resume",
        "purge --yes",
        "move sqlite:///queue.db sqlite:///b.db --dry-run -q",
    ],
)
def test_a_mistyped_queue_gets_the_nearest_name(shell, words):
    shell.make_dead("boom")

    assert "Did you mean 'fragile'?" in shell.dibs(*words.split(), "Fragil").err


def test_a_mistyped_task_gets_the_nearest_name_and_no_error(shell):
    shell.make_dead("boom")

    assert shell.dibs("jobs", "--task", "fial") == (
        0,
        "no jobs\n",
        (
            "dibs: No task 'fial'. Did you mean 'tasks.fail'?\n"
            f"dibs: The broker is {shell.directory / 'queue.db'}. "
            "If your app uses another broker, pass --app or --url.\n"
        ),
    )


def test_pasted_commands_reach_the_same_app_broker_and_queue(shell):
    (shell.directory / "my shop.py").write_text(f"import dibs\napp = dibs.Dibs(namespace='shop')\napp.queue({ODD!r})")
    target = ["--app", "my shop.py", "--url", "sqlite:///other.db?share=1"]
    dash = shell.ok("send", *target, "--", ODD, "-")

    piped = shell.paste("echo hello | " + dash.err.partition("use: ")[2])
    first = shell.ok("jobs", f"--queue={ODD}", "--state", "ready", "--since", "1h", "--limit", "1", *target)
    second = shell.paste(first.err.partition("Continue with: ")[2])

    assert piped.split()[0] in first.out
    assert dash.out.strip() in second
    assert piped.strip() not in second
    assert not (shell.directory / "ran").exists()


def test_the_suggested_quotes_for_a_string_survive_a_shell(shell):
    quoted = shell.refused("enqueue", "tasks:app.fail", "--", ODD).partition("quotes: ")[2]

    job_id = shell.paste(f"dibs enqueue tasks:app.fail {quoted}").strip()

    assert ODD in shell.ok("job", job_id).out


def test_cancelling_a_running_job_warns_about_its_neighbours(shell):
    with closing(shell.open()) as app:
        app.broker.send([job("mail", id="it")])
        with closing(app.broker.consume(["mail"], limit=1)) as consumer:
            consumer.receive(1)

            assert "other jobs of its executor may be restarted" in shell.ok("cancel", "it").out


@pytest.mark.parametrize("words", ["app --loglevel info", "--loglevel=info", "app --log-level info", "-l info app"])
def test_an_option_for_the_log_level_gets_a_hint(words, capsys):
    with pytest.raises(SystemExit, match="2"):
        _parser(["worker"]).parse_args(["worker", *words.split()])

    assert capsys.readouterr().err.count("-v adds every successful job") == 1
