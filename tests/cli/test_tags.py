"""Tags on the command line."""

from contextlib import closing

import pytest

from dibs import Dibs
from dibs.outcome import Dead
from tests.support.searching import ODD, bury, jobs
from tests.support.waiting import job, receive, until


@pytest.fixture
def buried(shell):
    with closing(shell.open()) as app:
        bury(app.broker)
    return shell


def dead(shell, *words):
    return {each["id"] for each in shell.ok("dead", "list", "--json", *words).json()}


def test_the_same_words_find_replay_and_drop_jobs(shell, shared_world):
    bury(shared_world.open())
    namespace = getattr(shared_world, "namespace", "")
    (shell.directory / "bare.py").write_text(f"import dibs\napp = dibs.Dibs(namespace={namespace!r})")
    shell.env |= {"DIBS_URL": shared_world.url, "DIBS_APP": "bare"}

    assert jobs(shell, "order=47*") == {"a", "b"}
    until(lambda: dead(shell, "order=4711") == {"a"})
    until(lambda: shell.ok("dead", "replay", "order=4711", "--yes").out == "replayed 1\n")
    until(lambda: shell.ok("dead", "drop", "order=47*", "--yes").out == "dropped 2\n")
    until(lambda: dead(shell, "mail") == {"c", "odd", "order=5"})


def test_a_private_job_is_cancelled_by_its_tag_without_an_app(shell, tmp_path):
    shell.env["DIBS_URL"] = f"sqlite:///{tmp_path}/private.db"
    shell.env.pop("DIBS_APP", None)
    with closing(Dibs(shell.env["DIBS_URL"])) as app:
        send = app.task(name="send", tags="user", private=True)(lambda user, text: None)
        own, other = send.enqueue("a*", text="x"), send.enqueue("ann", text="x")

        assert "A private job of send may match" in shell.refused("cancel", "text=x", "--yes")
        assert shell.ok("cancel", r"user=a\*", "--yes").out == "cancelled 1\n"
        assert (own.status(), other.status()) == ("cancelled", "ready")


def test_a_queue_options_and_terms_combine_in_any_order(buried):
    assert dead(buried, "mail", "--task", "send", "order=471*") == dead(buried, "order=471*", "mail") == {"a", "b"}
    assert jobs(buried, "order=4711\r", "--state", "dead") == {"a"}
    assert jobs(buried, "order=4711", "--state", "dead", "other=1") == set()


def test_special_characters_are_text(buried):
    assert jobs(buried, f"order={ODD}") == dead(buried, f"order={ODD}") == {"odd"}
    assert jobs(buried, "order=4%") == set()


@pytest.mark.parametrize("command", ["jobs", "job odd", "dead list mail", "dead show odd"])
def test_tags_are_shown_without_terminal_codes(buried, command):
    out = buried.ok(*command.split()).out

    assert "order=\"5%_ o'b" in out
    assert "\x1b" not in out


@pytest.mark.parametrize("command", ["jobs", "job private", "dead list mail", "dead show private"])
def test_a_private_job_shows_neither_tags_nor_headers(buried, command):
    assert "s3cret" not in buried.ok(*command.split()).out + buried.ok(*command.split(), "--json").out


def test_json_has_tags_and_headers_apart(buried):
    for command in (["job"], ["dead", "show"]):
        shown = buried.ok(*command, "a", "--json").json()

        assert (shown["tags"], shown["headers"]) == ({"order": "4711"}, {"tenant": "t4711"})


@pytest.mark.parametrize("command", ["jobs", "dead list mail"])
def test_the_next_page_keeps_the_search(buried, command):
    assert f"dibs {command} 'order=47*' " in buried.ok(*command.split(), "order=47*", "--limit", "1").err


def test_an_existing_id_or_queue_wins_over_a_tag(buried):
    buried.ok("send", "order=4711", "text")

    assert buried.ok("dead", "drop", "order=5", "--yes").out == "dropped 1\n"
    assert dead(buried, "order=5") == {"c"}
    assert dead(buried, "order=4711") == set()


@pytest.mark.parametrize(
    ("command", "code", "message"),
    [
        ("jobs 4711", 2, "NAME=VALUE"),
        ("top 4711", 2, "NAME=VALUE"),
        ("jobs order=1 --after x", 2, "invalid cursor"),
        ("dead drop order= --yes", 2, "Nothing was changed"),
        ("dead drop order=4711 order=4712 --yes", 2, "twice"),
        ("dead drop order=4711 --all --yes", 2, "not both"),
        ("dead drop c order=4711 --yes", 2, "Not found"),
        ("dead replay order=47*", 3, "Replay 3 dead letters"),
    ],
)
def test_a_doubtful_command_changes_nothing(buried, command, code, message):
    assert message in buried.refused(*command.split(), code=code)
    assert buried.counts("mail").dead == 6


@pytest.mark.parametrize("words", [["order=4711", "--json"], ["--json", "order=4711"]])
def test_a_search_among_dead_letters_needs_no_command(buried, words):
    assert [each["id"] for each in buried.ok("dead", *words).json()] == ["a"]


def test_dead_alone_summarizes_and_a_misspelt_command_is_refused(buried):
    assert "shop.send" in buried.ok("dead").out
    assert "invalid choice" in buried.dibs("dead", "dorp", "order=4711").err


@pytest.mark.parametrize("command", ["job a", "dead show a"])
def test_the_name_of_a_header_cannot_add_a_line(shell, command):
    with closing(shell.open()) as app:
        app.broker.send([job("mail", id="a", task="shop.send", headers={"x\nforged": 1})])
        with closing(app.broker.consume(["mail"], limit=1)) as consumer:
            consumer.settle([(delivery, Dead("failed", "boom")) for delivery in receive(consumer, 1)])

    assert r"  'x\nforged': 1" in shell.ok(*command.split()).out


@pytest.mark.parametrize("words", [["jobs"], ["dead"], ["dead", "replay"]], ids=" ".join)
@pytest.mark.parametrize(
    ("term", "hint"),
    [
        ("order-id=4711", "No job has the tag 'order-id'. Did you mean 'order_id'?"),
        ("order_id=4711.0", "Did you mean order_id=4711?"),
        ("urgent=True", "Did you mean urgent=true?"),
        ('customer="Acme Inc"', 'Did you mean customer="Acme Inc"?'),
        ("customer=acme inc", 'Did you mean customer="Acme Inc"?'),
        ("customer=None", "None gives no tag"),
        ("order_id=*11", "Only a final * is a wildcard"),
        ("order_id=47%", "Only a final * is a wildcard"),
        ("order_id=48*", ""),
        ("order_id=4712", ""),
    ],
)
def test_a_search_with_a_slip_gets_a_hint(shell, words, term, hint):
    with closing(shell.open()) as app:
        tags = {"order_id": 4711, "urgent": True, "customer": "Acme Inc"}
        app.get_task("tasks.fail").using(tags=tags).enqueue()
        app.drain()

    said = shell.ok(*words, term).err.partition("dibs: The broker is")[0].partition("dibs: Searched")[0]

    assert hint in said
    assert bool(said) == bool(hint)
