"""The search by tag or argument."""

import functools
from contextlib import closing

import pytest

from dibs import BadOption, Dibs, Prefix
from dibs.operations.arguments import ArgumentNames
from dibs.operations.finding import JobSearch
from tests.support.searching import add_tasks, send
from tests.support.waiting import job


@pytest.fixture
def app(shared_world, monkeypatch):
    monkeypatch.setattr("dibs.brokers.tables.ledger.bulk_reads.AT_ONCE", 3)
    with closing(Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))) as app:
        yield add_tasks(app)


def search(app, tags, *, limit=50, timeout=60, tasks=None, **filters):
    """Return the ids of all pages, and their notes."""
    names = ArgumentNames(app.tasks if tasks is None else tasks)
    finder = JobSearch(app.broker, names, {"tags": tags, **filters})
    pages = [finder.read_page(limit=limit, timeout=timeout)]
    while pages[-1].page.next:
        pages.append(finder.read_page(limit=limit, timeout=timeout, after=pages[-1].page.next))
    assert all(len(each.page.jobs) <= limit for each in pages)
    return [info.id for each in pages for info in each.page.jobs], " ".join(each.note for each in pages)


def test_arguments_match_as_tags_do(app):
    number, text = send(app, "plain", 7), send(app, "plain", "7", 'é"x', urgent=True)
    longer, tagged = send(app, "plain", 71, "7", delay=3600), send(app, "tagged", 7, urgent=True)
    send(app, "plain", None)

    assert search(app, {"customer_id": "7"})[0] == [tagged, text, number]
    assert search(app, {"customer_id": Prefix("")})[0] == [tagged, longer, text, number]
    assert search(app, {"customer_id": "7", "urgent": "true"})[0] == [tagged, text]
    assert search(app, {"text": Prefix('é"')})[0] == [text]
    assert search(app, {"customer_id": Prefix("7")}, status="delayed")[0] == [longer]
    assert search(app, {"customer_id": Prefix("7")}, status="ready", task="plain")[0] == [text, number]
    assert search(app, {"customer_id": "7"}, status="running")[0] == []
    assert [info.id for info in app.jobs(tags={"customer_id": 7}).jobs] == [tagged]


def test_pages_have_each_match_once(app):
    ids = [send(app, "plain" if kind == "p" else "tagged", 7) for kind in "ttpptptttppp"][::-1]

    for limit in (1, 2, 5):
        assert search(app, {"customer_id": "7"}, limit=limit)[0] == ids
        assert sorted(search(app, {"customer_id": "7"}, limit=limit, timeout=0)[0]) == sorted(ids)
    with pytest.raises(BadOption, match="cursor"):
        JobSearch(app.broker, ArgumentNames({}), {}).read_page(limit=1, after="1.x.", timeout=0)


def test_a_tag_reaches_further_than_an_argument(app, monkeypatch):
    monkeypatch.setattr("dibs.operations.argument_scan.MOST_SEARCHED", 2)
    tagged, _, second, first = [send(app, task, 7) for task in ("tagged", "plain", "plain", "plain")]

    ids, note = search(app, {"customer_id": "7"}, limit=1)

    assert ids == [first, second, tagged]
    assert "the newest 2 jobs. To reach older jobs, narrow the filter. A tag would reach" in note


def test_a_private_job_gives_the_same_answer_to_every_guess(app):
    send(app, "secret", 7, urgent=True)

    for tasks in (None, {}):
        answers = [
            search(app, tags, tasks=tasks)
            for tags in ({"customer_id": Prefix("7")}, {"1": "8"}, {"urgent": Prefix("")})
        ]
        assert answers == [([], answers[1][1])] * 3
    assert set(ArgumentNames({}).read_lines(app.broker.ledger, app.jobs().jobs).values()) == {""}


def test_the_note_names_the_jobs_that_could_not_be_checked(app):
    app.broker.send([job("default", task="plain", body=body) for body in (b"7\xff", b'{"args":["7\xff"]}', b"[7]")])
    small, _ = send(app, "plain", 7), send(app, "plain", 7, "x" * 20_000)

    ids, note = search(app, {"customer_id": "7"}, tasks={})

    assert ids == []
    assert "Not searched: 1 job whose arguments are over 16 KiB" in note
    assert ("ledger lacks" in note) != app.broker.capabilities.is_ledger_exact
    assert "Jobs of plain have such a value" in note
    assert search(app, {"1": "7"}, tasks={})[0] == [small]
    assert ArgumentNames(app.tasks).read_lines(app.broker.ledger, app.jobs().jobs)[small] == "customer_id=7"


def test_without_the_app_a_keyword_is_found_by_its_name_and_never_by_a_guessed_place(app):
    named, placed = send(app, "plain", text="hi", customer_id=7), send(app, "plain", 7)

    ids, note = search(app, {"1": "7"}, tasks={})

    assert ids == [placed]
    assert "Jobs of plain have such a value in a keyword argument" in note
    assert search(app, {"customer_id": "7"}, tasks={})[0] == [named]


def test_the_keywords_of_a_decorated_task_are_found_and_shown_by_name_after_a_deployment(app):
    app.task(name="cached")(functools.cache(lambda account, dry_run=False: None))
    sent = send(app, "cached", account=7, dry_run=True)
    app.tasks.pop("cached")
    app.task(name="cached")(functools.cache(lambda account, force=False, dry_run=False: None))
    names, info = ArgumentNames(app.tasks), app.job(sent).info()

    assert (search(app, {"dry_run": "true"})[0], search(app, {"force": "true"})[0]) == ([sent], [])
    assert search(app, {"1": "7"}, tasks={})[0] == search(app, {"account": "7"}, tasks={})[0] == [sent]
    assert names.read_lines(app.broker.ledger, [info]) == {sent: "account=7 dry_run=true"}
    assert list(names.name("cached", info.body)) == ["account", "dry_run"]
