"""The streams of a job as an operator gets them: as text, without their types."""

from contextlib import closing

import msgspec
import pytest

from dibs import AccessRefused, Checkpoint, Dibs, Snooze, Stream
from dibs.brokers.tables import journal as table
from dibs.cli.output.stream_format import StreamPrinter
from dibs.dashboard.source import DataSource
from dibs.dashboard.stream_tails import StreamTails
from dibs.dashboard.wording import LONGEST
from dibs.model.stream_view import Change
from dibs.operations.stream_text import as_text
from tests.support.streams import HOUR, run, say, scripted

LONG = [f"{number:01000}" for number in range(2000)]


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as made:
        yield made


def tails_of(app, job):
    """Return a function that reads as a page does."""
    tails = StreamTails()
    return lambda: tails.read(app.broker.ledger, job.info())


@pytest.fixture
def offsets(monkeypatch):
    """The offset of each page that is read."""
    found, read_pages = [], table.read_pages
    monkeypatch.setattr(
        table, "read_pages", lambda *a, **k: found.extend(at for _, at in a[1]) or read_pages(*a, **k)
    )
    return found


def test_a_long_stream_shows_its_end_and_each_entry_is_read_once(app, offsets):
    job, run_next = scripted(app, LONG, [*LONG, "more"])
    tails, shown = tails_of(app, job), []

    for _ in range(2):
        run_next()
        shown += tails().first

    assert shown == [
        ("words", 2000, "".join(LONG)[-LONGEST:], True),
        ("words", 2001, "".join([*LONG, "more"])[-LONGEST:], True),
    ]
    assert len(offsets) == len(set(offsets)) > 4


@pytest.mark.parametrize("later", [["a", "b"], LONG[:1000], [*LONG[:1990], "x"]], ids=["other", "half", "last"])
def test_after_a_later_run_an_open_page_and_a_new_one_show_the_end_of_its_items(app, later):
    job, run_next = scripted(app, LONG, later)
    tails, text = tails_of(app, job), "".join(later)
    run_next()
    tails()

    run_next()

    assert (
        tails().first == tails_of(app, job)().first == [("words", len(later), text[-LONGEST:], len(text) > LONGEST)]
    )


def test_the_places_of_the_jobs_that_were_shown_last_are_kept(app, offsets, monkeypatch):
    monkeypatch.setattr("dibs.dashboard.stream_tails._JOBS", 2)
    tails, jobs = StreamTails(), [run(app, say, "a").info() for _ in range(3)]

    for number in (0, 1, 0, 2, 0, 1):
        tails.read(app.broker.ledger, jobs[number])

    assert [offset > 0 for offset in offsets] == [False, False, True, False, True, False]


def test_a_role_that_cannot_read_the_journal_loses_only_the_streams(app, monkeypatch):
    def refuse(*_, **__):
        raise AccessRefused("permission denied")

    job = run(app, say)
    monkeypatch.setattr(table, "read_pages", refuse)

    assert tails_of(app, job)() == ([], 0, "permission denied")


def test_a_stream_that_begins_behind_a_checkpoint_of_another_is_whole(app):
    late = Stream[str]("late")

    def write(*, done: Checkpoint[int] = Checkpoint(0)):
        say(str(done.value))
        if not done.value:
            done.save(1)
            raise Snooze(HOUR)
        late.write("x")

    job = run(app, write)
    app.control.retry(job.id)
    app.drain()

    assert [(each.name, each.text) for each in tails_of(app, job)().first] == [("words", "01"), ("late", "x")]


def test_a_new_job_with_an_old_id_shows_its_own_output(app, dibs_sandbox):
    task = app.task(keep=1)(say)
    source, shown = DataSource(app, hides_arguments=False), []

    for word in "ab":
        job = task.using(id="same").enqueue(word)
        dibs_sandbox.drain()
        shown += [stream.text for stream in source.streams(job.info()).first]
        dibs_sandbox.advance(HOUR)

    assert shown == ["a", "b"]


def test_a_dashboard_that_hides_arguments_hides_streams(app):
    job = run(app, say, "a").info()

    assert [len(DataSource(app, hides_arguments=hides).streams(job).first) for hides in (False, True)] == [1, 0]


def test_text_is_joined_and_each_other_item_has_a_line():
    items = [b'"a"', b'""', b"1", b"null", b'"b"', b'"c\\n"', b'{"dibs-secret":"0123abcd:gAAAAAx"}', b'"\xff']

    assert as_text(items) == 'a\n1\nnull\nbc\n<secret, key 0123abcd>\n"\ufffd\n'


def test_the_text_of_a_model_stays_readable_and_controls_nothing():
    ordinary = "10\xa0km\u202f\U0001f469\u200d\U0001f4bb\U0001fae9 \u0645\u06cc\u200c\u0631\u0648\u0645\u200f\t\n"
    items = [ordinary, "a\r", "\n\r\x1b\x9b\u202e\u2066", ["\x9b"]]

    text = as_text(map(msgspec.json.encode, items))

    assert text == ordinary + 'a\n\\r\\x1b\\x9b\\u202e\\u2066\n["\\x9b"]\n'


def test_a_terminal_gets_no_codes_and_a_heading_for_each_break_in_the_text(capsys):
    printer = StreamPrinter()

    for stream, start, item in [("a", 0, b'"\\u001b"'), ("a", 1, b"7"), ("b", 0, b'"x"'), ("b", 0, b'"y"')]:
        printer.print_change(stream, Change(start, [item]))

    assert capsys.readouterr().out == (
        "==> a <==\n\\x1b\n7\n==> b <==\nx\n==> b: a later run has replaced all of its items <==\ny"
    )
