"""The index of RabbitMQ's ledger: what entries make of it, in whatever order, and files that can't be used."""

import itertools
import random
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Began, Dropped, Entry, Interrupted, Purged, Replayed
from dibs.brokers.rabbitmq.ledger.index import index
from dibs.brokers.rabbitmq.ledger.index.index import Index, Overtaken
from dibs.brokers.tables import queries
from dibs.model.message import new_id
from tests.support.histories import History
from tests.support.indexes import content, info, tell
from tests.support.rabbitmq.entries import NOW, enqueue_entry, over


def told(path: Path, history: History) -> dict[str, tuple[str, int, list[tuple[int, str]], bytes | None]]:
    """Return what an index tells of the jobs of a history, as its truth is told."""
    connection = sqlite3.connect(path)
    found: dict[str, tuple[str, int, list[tuple[int, str]], bytes | None]] = {}
    for job in history.jobs:
        info = queries.job(connection, job.id)
        if info is not None:
            is_delayed = info.status == "ready" and info.due is not None and info.due > history.now
            runs = sorted((run.attempt, run.error or "") for run in info.runs if run.outcome != "lost")
            row = connection.execute("SELECT progress FROM dibs_notes WHERE job = ?", (job.id,)).fetchone()
            progress = None if row is None or row[0] is None else row[0].encode()
            found[job.id] = "delayed" if is_delayed else info.status, info.attempt, runs, progress
    connection.close()
    return found


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory for many files."""
    return tmp_path_factory.mktemp("index")


@given(seed=st.integers(0, 10**9), order=st.integers(0, 10**9))
@settings(max_examples=100, derandomize=True, deadline=None)
def test_entries_make_the_same_of_an_index_in_whatever_order_and_however_often_they_come(
    place: Path, seed: int, order: int
) -> None:
    history, shuffle = History(seed, jobs=3, steps=70), random.Random(order)
    mixed = history.entries + shuffle.sample(history.entries, len(history.entries) // 3)
    shuffle.shuffle(mixed)
    name = new_id()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(index, "now_ms", lambda: history.now)
        straight, crooked = Index(place / f"{name}-1", "s"), Index(place / f"{name}-2", "s")

        tell(straight, history.entries)
        tell(crooked, mixed, at_a_time=shuffle.choice((1, 5, 1000)))

    straight.close()
    crooked.close()
    first, second = content(straight.path), content(crooked.path)
    found = told(straight.path, history)
    assert found == history.truth()
    assert second == first


@pytest.fixture
def made(tmp_path: Path) -> Iterator[Index]:
    """An empty index."""
    with closing(Index(tmp_path / "index.db", "s")) as made:
        yield made


def test_a_job_whose_beginning_is_not_known_is_told_by_its_end(made: Index) -> None:
    tell(made, [over("1", result=b"42", log=["line"])])

    found = info(made, "1")

    assert found is not None
    assert (found.task, found.queue, found.status, found.result) == ("t", "a", "done", b"42")
    assert (found.enqueued, found.body, found.log) == (NOW // 1000 * 1000, b"", ["line"])


@pytest.mark.parametrize("is_told_first", [True, False])
def test_a_job_that_was_not_stored_is_not_told_though_it_was_to_wait(made: Index, is_told_first: bool) -> None:
    said: list[Entry] = [enqueue_entry("1", due=NOW + 9_000_000), Dropped(["1"], "a", NOW + 5)]

    tell(made, said if is_told_first else said[::-1], at_a_time=1)

    assert info(made, "1") is None


def test_the_first_end_of_a_life_counts(made: Index) -> None:
    tell(
        made,
        [enqueue_entry("1"), over("1", "cancelled"), over("1", "done", at=NOW + 6), over("1", "dead", at=NOW + 4)],
    )

    found = info(made, "1")

    assert found is not None
    assert found.status == "cancelled"


def test_a_job_that_is_enqueued_again_under_its_id_begins_anew(made: Index) -> None:
    tell(made, [enqueue_entry("1"), over("1", result=b"1"), enqueue_entry("1", at=NOW + 2000, body=b"new")])

    found = info(made, "1")

    assert found is not None
    assert (found.status, found.result, found.body, found.enqueued) == ("ready", None, b"new", NOW + 2000)


def test_a_stranger_that_does_not_say_when_is_understood(made: Index) -> None:
    tell(
        made,
        [over("1", "retry", enqueued=None, error="boom", again=2), over("1", at=NOW + 9, enqueued=None, attempt=2)],
    )

    found = info(made, "1")

    assert found is not None
    assert (found.status, found.enqueued, found.attempt) == ("done", None, 2)
    assert [(run.attempt, run.outcome, run.error) for run in found.runs] == [(1, "retry", "boom"), (2, "done", None)]


def test_after_a_crash_the_same_attempt_comes_again(made: Index) -> None:
    tell(made, [enqueue_entry("1"), over("1", "retry", crashes=1, error="killed", again=1)])

    found = info(made, "1")

    assert found is not None
    assert (found.status, found.attempt, found.crashes, found.error) == ("ready", 1, 1, "killed")


def began(job_id: str, worker: str, *, started: int, attempt: int = 1) -> Began:
    """Return the entry for a run that has gone on for a second."""
    return Began(job_id, "a", "t", NOW // 1000 * 1000, started + 1000, worker, attempt, started)


def runs(made: Index, job_id: str) -> list[tuple[int, str, str | None]]:
    """Return what an index says of a job's runs: attempt, outcome, worker."""
    found = info(made, job_id)
    assert found is not None
    return [(run.attempt, run.outcome, run.worker) for run in found.runs]


def test_a_run_that_began_is_lost_when_another_worker_has_the_job(made: Index) -> None:
    first, second = began("1", "host:1", started=NOW + 10), began("1", "host:2", started=NOW + 5000)
    end = over("1", at=NOW + 9000, worker="host:2", started=NOW + 5003)

    tell(made, [enqueue_entry("1"), first])
    alone = runs(made, "1")
    tell(made, [second])
    beside = runs(made, "1")
    tell(made, [end])

    assert (alone, beside) == ([], [(1, "lost", "host:1")])
    assert runs(made, "1") == [(1, "lost", "host:1"), (1, "done", "host:2")]
    found = info(made, "1")
    assert found is not None
    assert (found.runs[0].started, found.runs[0].ended) == (NOW + 10, NOW + 5003)


@pytest.mark.parametrize("is_told_late", [False, True])
def test_a_run_that_began_and_ended_is_told_once(made: Index, is_told_late: bool) -> None:
    first, second = began("1", "host:1", started=NOW), began("1", "host:1", started=NOW + 5000, attempt=2)
    retry = over("1", "retry", at=NOW + 2000, started=NOW + 3, ended=NOW + 2000)
    end = over("1", at=NOW + 9000, attempt=2, started=NOW + 5003)

    said: list[Entry] = [retry, first, end, second] if is_told_late else [first, retry, second, end]
    tell(made, [enqueue_entry("1"), *said])

    assert runs(made, "1") == [(1, "retry", "host:1"), (2, "done", "host:1")]
    with closing(sqlite3.connect(made.path)) as connection:
        assert connection.execute("SELECT count(*) FROM dibs_runs").fetchone() == (1,)


@pytest.mark.parametrize(
    ("said", "outcomes"),
    [
        pytest.param(
            [
                over("1", "retry"),
                over("1", "dead", at=NOW + 20),
                Replayed(["1"], "a", NOW + 30),
                over("1", at=NOW + 40),
            ],
            ["retry", "dead", "done"],
            id="replayed",
        ),
        pytest.param(
            [began("1", "host:1", started=NOW), over("1", "dead", started=None), Replayed(["1"], "a", NOW + 30)],
            ["lost"],
            id="replayed after a crash",
        ),
        pytest.param(
            [
                began("1", "host:1", started=NOW),
                Interrupted("1", "a", "t", NOW, NOW + 2000, "host:1", 1, NOW, NOW + 2000),
                over("1", at=NOW + 3000),
            ],
            ["interrupted", "done"],
            id="interrupted",
        ),
        pytest.param(
            [over("1"), over("1"), over("1", at=NOW + 9, worker="host:2")], ["done", "done"], id="done twice"
        ),
        pytest.param(
            [
                began("1", "host:1", started=NOW),
                over("1", "dead", at=NOW + 2000),
                enqueue_entry("1", at=NOW + 5000),
                Replayed(["1"], "a", NOW + 9000),
            ],
            [],
            id="id used again",
        ),
    ],
)
def test_every_start_is_in_the_history_in_any_order(made, said, outcomes):
    for order in itertools.permutations(said):
        made.reset()

        tell(made, order, at_a_time=1)

        assert [outcome for _, outcome, _ in runs(made, "1")] == outcomes, order


@pytest.mark.parametrize("at_a_time", [1, 2])
@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize("outcome", ["done", "retry"])
def test_an_outcome_replaces_the_interruption_of_the_same_run(made, outcome, step, at_a_time):
    end = over("1", outcome)
    said = [Interrupted("1", "a", "t", NOW, end.at, end.worker, 1, end.started, end.ended), end]

    tell(made, said[::step], at_a_time=at_a_time)

    assert runs(made, "1") == [(1, outcome, "host:1")]


def test_a_lost_run_is_kept_when_the_restarted_worker_has_the_same_name(made):
    first, second = began("1", "host:1", started=NOW), began("1", "host:1", started=NOW + 5000)

    tell(made, [first, second, over("1", at=NOW + 9000, started=NOW + 5003), enqueue_entry("1")], at_a_time=1)

    assert runs(made, "1") == [(1, "lost", "host:1"), (1, "done", "host:1")]


def test_late_words_of_what_was_forgotten_bring_nothing_back(made: Index, monkeypatch: pytest.MonkeyPatch) -> None:
    forgotten: list[Entry] = [enqueue_entry("1", keep=0), over("1", keep=0)]
    tell(made, [*forgotten, *forgotten])
    assert info(made, "1") is None

    monkeypatch.setattr(index, "_MOST_GONE", 10)
    tell(
        made,
        [
            entry
            for number in range(1000)
            for entry in (enqueue_entry(f"n{number}", keep=0), over(f"n{number}", keep=0))
        ],
    )

    with closing(sqlite3.connect(made.path)) as connection:
        assert connection.execute("SELECT count(*) FROM dibs_jobs").fetchone() == (0,)
        (count,) = connection.execute("SELECT count(*) FROM dibs_index_beside").fetchone()
        assert count <= 10 + index._PRUNED_EVERY


def test_what_is_past_its_keep_is_forgotten_as_more_is_read(made: Index) -> None:
    day = 86_400_000
    old = [over(f"old{number}", at=NOW - 2 * day, keep=3 * day, enqueued=NOW - 2 * day) for number in range(100)]
    tell(made, old)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(index, "now_ms", lambda: NOW + 2 * day)
        tell(made, [enqueue_entry(f"new{number}") for number in range(600)], at_a_time=600)

    with closing(sqlite3.connect(made.path)) as connection:
        ids = {job_id for (job_id,) in connection.execute("SELECT id FROM dibs_jobs")}
    assert ids == {f"new{number}" for number in range(600)}


def test_numbers_that_can_not_be_stored_cost_their_own_entry_only(made: Index) -> None:
    tell(made, [enqueue_entry("1"), enqueue_entry("2", due=2**63), over("3", crashes=2**64 - 1), over("1")])

    assert (info(made, "1") is not None, info(made, "2"), info(made, "3")) == (True, None, None)


@pytest.mark.parametrize("job_id", ["", "a\0b", '"quo\\te', "\u2028\U0001f600\ufffe", "x" * 100_000])
def test_an_id_may_be_any_text_and_costs_nobody_else_anything(made: Index, job_id: str) -> None:
    tell(made, [enqueue_entry(job_id), enqueue_entry("1")])
    tell(made, [over(job_id), over("1")])

    found, other = info(made, job_id), info(made, "1")

    assert found is None if "\0" in job_id else found is not None and found.status == "done"
    assert other is not None
    assert other.status == "done"


def test_what_is_no_entry_or_of_another_version_is_passed_over(made: Index) -> None:
    later = msgspec.msgpack.encode(
        [[99, "what"], msgspec.msgpack.decode(msgspec.msgpack.encode(enqueue_entry("1"))), "text"]
    )

    made.apply([(0, b""), (1, b"\xff\x00"), (2, later), (3, msgspec.msgpack.encode({"no": "list"}))])

    assert info(made, "1") is not None
    assert made.next == 4


def _cut_short(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:5000])


def _empty(path: Path) -> None:
    path.write_bytes(b"")


def _overwrite(path: Path) -> None:
    path.write_bytes(b"Dear diary, " * 1000)


def _make_older(path: Path) -> None:
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("UPDATE dibs_index SET version = 0")
        connection.commit()


def _make_foreign(path: Path) -> None:
    path.unlink()
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE birds (name TEXT)")
        connection.commit()


def _make_another(path: Path) -> None:
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("UPDATE dibs_index SET stream = 'of another server'")
        connection.commit()


@pytest.mark.parametrize("spoil", [_cut_short, _empty, _overwrite, _make_older, _make_another])
def test_a_file_that_can_not_be_used_is_made_anew_and_that_is_said(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, spoil: Callable[[Path], None]
) -> None:
    path = tmp_path / "index.db"
    with closing(Index(path, "s")) as first:
        tell(first, [enqueue_entry(str(number)) for number in range(100)])
    spoil(path)

    with caplog.at_level("INFO", "dibs.rabbitmq"), closing(Index(path, "s")) as again:
        assert again.next == 0
        tell(again, [enqueue_entry("1")])
        assert info(again, "1") is not None

    assert "rebuilding" in caplog.text
    assert path.stat().st_mode & 0o777 == 0o600


def test_another_database_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "index.db"
    path.touch()
    _make_foreign(path)
    before = path.read_bytes()

    with pytest.raises(FileExistsError):
        Index(path, "s")

    assert path.read_bytes() == before


def test_an_index_is_opened_where_it_ended(tmp_path: Path) -> None:
    with closing(Index(tmp_path / "index.db", "s")) as first:
        first.apply([(41, entries.encode([enqueue_entry("1", keep=0), over("1", keep=0), Purged("a", NOW - 1)]))])

    with closing(Index(tmp_path / "index.db", "s")) as again:
        assert again.next == 42
        tell(again, [enqueue_entry("1", keep=0), enqueue_entry("2", at=NOW - 2)])
        assert (info(again, "1"), info(again, "2")) == (None, None)


def test_who_was_overtaken_writes_nothing(tmp_path: Path) -> None:
    with closing(Index(tmp_path / "index.db", "s")) as slow, closing(Index(tmp_path / "index.db", "s")) as fast:
        tell(fast, [enqueue_entry("1")])

        with pytest.raises(Overtaken):
            tell(slow, [enqueue_entry("2")])

        assert info(fast, "2") is None


def test_who_lost_its_file_writes_nothing(tmp_path: Path) -> None:
    with closing(Index(tmp_path / "index.db", "s")) as slow:
        (tmp_path / "index.db").unlink()
        with closing(Index(tmp_path / "index.db", "s")), pytest.raises(Overtaken):
            tell(slow, [enqueue_entry("1")])
