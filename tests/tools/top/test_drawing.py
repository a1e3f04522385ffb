"""The drawing of a view: what stands where, at several sizes, whatever strangers wrote."""

import time
from collections.abc import Iterator

import pytest

from dibs.text.escaping import amount
from dibs.tools.top.cells import StyledLine, unstyled, width_of
from dibs.tools.top.drawing import draw, draw_once, share
from dibs.tools.top.snapshot import Rates, TopSnapshot
from dibs.tools.top.terminal import STYLES
from dibs.tools.top.view import Operation, RowSelection, UiState, View
from dibs.tools.top.wording import moment
from tests.tools.top.views import NOW, busy, failure, queue, running, worker

AT_80 = """\
dibs top  /srv/dibs.db                                                  08:00:00
1,237 ready   2 of 4 slots busy   120/s done   0.5/s failed   1 dead
paused: mail (3 ready)
▸ QUEUES 2                ready running delayed  dead    done   change consumers
▸ default                 1,234       2       7     0   118/s    +12/s         1
  mail           paused       3       0       0     1     0/s                  1

  WORKERS 1                                slots    done   failed   memory    up
  web1:4711  default, mail                   2/4   120/s    0.5/s    45 MB    2h
      3m10s  tasks.report               default      attempt 3
       3.2s  tasks.resize               default      ████░░░░░░ 45% page 45

  FAILURES 2       task                       error
  07:59:59  dead   tasks.welcome              ConnectionError: smtp.example.com
  07:59:58  retry  tasks.welcome              TimeoutError







 queue default
 p pause/resume   ↑↓ select   Tab pane   / search   ? help   q quit"""

HOSTILE = "\x1b[2Jevil\n\u202etxt.exe\t世界 e\u0301"


@pytest.fixture(autouse=True)
def utc(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Times of day are those of the reader: here of one in Greenwich."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def text_of(lines: list[StyledLine]) -> str:
    return "\n".join(map(unstyled, lines))


def crowd(count: int = 60, **fields: object) -> View:
    """More of everything than fits."""
    snapshot = TopSnapshot(
        at=NOW,
        queues=[queue(f"queue-{number:02}") for number in range(count)],
        workers=[worker(f"web{number}:1", running(number)) for number in range(count)],
        failures=[failure(number) for number in range(count)],
    )
    return busy(snapshot=snapshot, **fields)


def test_a_busy_broker_at_80_by_24() -> None:
    assert text_of(draw(busy(), 80, 24)) == AT_80


def test_a_failure_of_another_day_is_told_with_its_date() -> None:
    assert moment(NOW - 3_600_000, NOW) == "07:00:00"
    assert moment(NOW - 3 * 86_400_000, NOW) == time.strftime("%d %b  ", time.localtime(NOW / 1000 - 3 * 86_400))


def test_a_count_is_no_power_of_ten() -> None:
    assert [amount(each) for each in (1_234_567, 5e9, 0.5, 3)] == ["1,234,567", "5,000,000,000", "0.5", "3"]


def test_a_snapshot_has_all_but_older_failures_and_nothing_for_keys() -> None:
    lines = text_of(draw_once(crowd(), 80)).splitlines()

    assert sum("queue-" in line for line in lines) == 60
    assert sum("tasks.welcome" in line for line in lines) == 10
    assert not any("▸" in line or "quit" in line for line in lines)


@pytest.mark.parametrize("height", [1, 3, 5, 10, 14, 24, 40, 200])
@pytest.mark.parametrize("width", [1, 20, 60, 80, 120, 300])
@pytest.mark.parametrize("view", [busy(), crowd(), busy(snapshot=None), busy(state=UiState(is_help=True))])
def test_it_fills_the_screen_exactly_and_is_never_too_wide(view: View, width: int, height: int) -> None:
    lines = draw(view, width, height)

    assert len(lines) == height
    assert max(width_of("".join(text for text, _ in line)) for line in lines) <= width


@pytest.mark.parametrize("width", [20, 80, 120])
def test_strangers_text_stays_in_its_place(width: int) -> None:
    snapshot = TopSnapshot(
        at=NOW,
        queues=[queue(HOSTILE)],
        workers=[worker(HOSTILE, running(1, task=HOSTILE, queue=HOSTILE), queues=[HOSTILE], version=HOSTILE)],
        failures=[failure(1, task=HOSTILE, queue=HOSTILE, id=HOSTILE)],
    )

    for pane in ("queues", "workers", "failures"):
        lines = draw(busy(snapshot=snapshot, state=UiState(pane=pane)), width, 24)
        shown = "".join(text for line in lines for text, _ in line)
        assert shown.isprintable()
        assert max(width_of("".join(text for text, _ in line)) for line in lines) <= width
    assert "\\x1b[2Jevil" in text_of(draw_once(busy(snapshot=snapshot), 200))


def test_wide_signs_take_two_columns_and_accents_none() -> None:
    assert (width_of("世界"), width_of("e\u0301"), width_of("abc")) == (4, 1, 3)


def test_the_chosen_row_is_in_sight_and_the_title_says_where_there_are_more() -> None:
    view = crowd(state=UiState(pane="failures", cursors={"failures": RowSelection("dead-50", 50)}))

    shown = text_of(draw(view, 80, 24))

    assert "job dead-50 · queue mail" in shown
    assert "▸ FAILURES 60 ↑↓   task" in shown
    assert "  QUEUES 60 ↓ " in shown


def test_a_row_that_is_gone_leaves_its_place_to_the_next_one() -> None:
    view = busy(state=UiState(pane="failures", cursors={"failures": RowSelection("gone", 1)}))

    assert "job dead-2" in text_of(draw(view, 80, 24))


def test_a_low_terminal_shows_the_pane_in_use_alone() -> None:
    shown = text_of(draw(crowd(state=UiState(pane="workers")), 80, 10))

    assert "WORKERS" in shown
    assert "QUEUES" not in shown


def test_rows_that_one_pane_does_not_need_go_to_the_others() -> None:
    assert share([2, 3, 4], 0, 30) == [2, 3, 4]
    assert share([50, 1, 50], 0, 30) == [19, 1, 10]
    assert share([50, 50, 50], 2, 31) == [10, 10, 11]
    assert share([5, 5, 5], 0, -3) == [0, 0, 0]


def test_a_broker_that_is_gone_is_named_above_what_was_seen_last() -> None:
    text = " ".join(["refused"] * 20)

    lines = text_of(draw(busy(trouble=text), 80, 24)).splitlines()

    assert lines[1] == "no answer; showing data from 08:00:00"
    assert " ".join(lines[2:4]) == text
    assert lines[5].startswith("▸ default")


def test_without_a_ledger_it_does_not_say_that_there_are_no_workers() -> None:
    snapshot = TopSnapshot(
        at=NOW, queues=[queue("default")], has_ledger=False, note="No workers to be seen: ledger=off."
    )

    shown = text_of(draw(busy(snapshot=snapshot), 80, 24))

    assert "ledger=off" in shown
    assert "workers are unavailable" in shown
    assert "failures are unavailable" in shown


def test_what_is_to_be_done_is_asked_first() -> None:
    shown = draw(busy(state=UiState(question=Operation("pause", "default", name="default"))), 80, 24)

    assert unstyled(shown[-1]) == " Pause queue default? y/n"


def test_red_is_for_what_wants_to_be_looked_at() -> None:
    snapshot = TopSnapshot(
        at=NOW, queues=[queue("dead", dead=1), queue("lonely", ready=5, consumers=0), queue("fine", ready=5)]
    )

    lines = draw(busy(snapshot=snapshot), 80, 24)

    red = {unstyled(line).split()[0]: [text.strip() for text, style in line if "bad" in style] for line in lines[5:7]}
    assert red == {"lonely": ["0"], "fine": []}
    assert ("1", "bad title") in [(text.strip(), style) for text, style in lines[4]]


def test_queues_in_which_nothing_begins_are_named_above_though_they_are_out_of_sight() -> None:
    stuck = [
        queue("y", ready=5, consumers=0),
        queue("z", ready=1234, consumers=0),
        queue("zz", ready=2, is_paused=True),
    ]
    snapshot = TopSnapshot(at=NOW, queues=[*(queue(f"fine-{number:02}", ready=1) for number in range(40)), *stuck])

    lines = draw(busy(snapshot=snapshot), 80, 24)

    assert lines[2:4] == [
        (("no consumer: z (1,234 ready), y (5 ready)", "bad"),),
        (("paused: zz (2 ready)", "warn"),),
    ]


def test_a_queue_says_why_its_jobs_wait() -> None:
    def told(*jobs: int, **fields: object) -> str:
        snapshot = TopSnapshot(at=NOW, queues=[queue("mail", **fields)], workers=[worker("w:1", *map(running, jobs))])
        return text_of(draw(busy(snapshot=snapshot), 120, 24)).splitlines()[-2]

    assert told(1, 2, 3) == told(1, 2, 3, ready=1) == told(1, 2, 3, 4) == " queue mail"
    assert told(1, 2, 3, 4, ready=1) == " queue mail · jobs wait for a slot: all of its workers are busy"
    assert told(ready=1, consumers=0) == " queue mail · jobs are waiting, but it has no consumer"


def test_numbers_stand_near_their_names_however_wide_the_screen_is() -> None:
    lines = text_of(draw(busy(), 200, 24)).splitlines()

    assert max(len(line) for line in lines[3:9]) == 80


def test_every_style_is_one_that_a_terminal_has() -> None:
    used = {
        name
        for view in (busy(), crowd())
        for line in draw(view, 80, 24)
        for _, style in line
        for name in style.split()
    }

    assert used <= STYLES.keys()


@pytest.mark.parametrize(
    ("count", "cells"),
    [
        (12_345, "12,345 12,345 12,345 12.3k 12.3k/s −12.3k/s 1"),
        (99_999, "99,999 99,999 99,999 99k 99k/s −99k/s 1"),
        (123_456, "123,456 123,456 123,456 123k 123k/s −123k/s 1"),
        (1_234_567, "1.2M 1.2M 1.2M 1.2M 1.2M/s −1.2M/s 1"),
    ],
)
def test_large_counts_stay_whole_and_apart(count, cells):
    full = queue("full", ready=count, running=count, delayed=count, dead=count)
    snapshot = TopSnapshot(at=NOW, queues=[full], workers=[worker(slots=100_000)], failures=[])

    shown = text_of(draw(busy(snapshot=snapshot, rates=Rates({}, {"full": count}, {"full": -count})), 80, 24))

    assert f"full {cells} " in " ".join(shown.split())
    assert " 0/100000 " in shown


def test_the_question_before_a_cancel_warns_about_other_jobs():
    view = busy(state=UiState(question=Operation("cancel", "job-1", name="it")))

    assert text_of(draw(view, 80, 24)).endswith(" Other jobs of its executor may be restarted.\n Cancel it? y/n")
