"""What keys do."""

import pytest

from dibs.tools.top.key_bindings import chosen
from dibs.tools.top.panes import rows
from dibs.tools.top.terminal import key_names
from dibs.tools.top.view import Operation
from tests.tools.top.views import after, busy


@pytest.mark.parametrize(
    ("keys", "operation"),
    [
        (["p"], Operation("pause", "default", name="default")),
        (["down", "p"], Operation("resume", "mail", name="mail")),
        (["2", "down", "c"], Operation("cancel", "job-2", name="tasks.report job-2")),
        (["tab", "tab", "r"], Operation("replay", "dead-1", queue="mail", name="tasks.welcome dead-1")),
    ],
)
def test_an_operation_is_done_once_it_is_confirmed(keys: list[str], operation: Operation) -> None:
    asked, done_before = after(*keys)
    state, done = after("y", state=asked)

    assert (asked.question, done_before) == (operation, [])
    assert (state.question, done) == (None, [operation])
    assert after("y", state=state)[1] == []


@pytest.mark.parametrize("key", ["n", "escape", "\n", "q", "Y", "p"])
def test_any_key_but_y_is_a_no(key: str) -> None:
    state, done = after("p", key)

    assert (state.question, state.said, state.is_quitting, done) == (None, "nothing changed", False, [])


@pytest.mark.parametrize("keys", [["c"], ["r"], ["2", "p"], ["2", "c"], ["3", "down", "r"]])
def test_what_can_not_be_done_to_the_chosen_row_says_what_can(keys: list[str]) -> None:
    state, done = after(*keys, "y")

    assert done == []
    assert after(*keys)[0].said.startswith("Select a ")
    assert state.question is None


def test_with_nothing_there_no_key_does_harm() -> None:
    for key in [*"pcrjkgGh?q123y", "tab", "back-tab", "up", "down", "page-up", "page-down", "home", "end", "\x00"]:
        state, done = after(key, view=busy(snapshot=None))

        assert (state.question, done) == (None, [])


def test_the_cursor_stays_within_its_pane_and_on_its_row() -> None:
    assert after("3", *["down"] * 5)[0].cursor("failures").key == "dead-2"
    assert after("3", *["down"] * 5, "up")[0].cursor("failures").key == "dead-1"
    state, _ = after("down", "tab", "back-tab", "end", "home", "page-down")

    row = chosen(state, rows("queues", busy()))

    assert row is not None
    assert row.key == "mail"


def test_help_is_left_with_any_key() -> None:
    assert after("?")[0].is_help
    state, _ = after("?", "q")
    assert (state.is_help, state.is_quitting) == (False, False)
    assert after("q")[0].is_quitting


def test_keys_are_known_in_the_forms_that_terminals_send() -> None:
    assert key_names("\x1b[A\x1bOB\x1b[5~\x1b[Zq\t\x1b") == [
        "up",
        "down",
        "page-up",
        "back-tab",
        "q",
        "tab",
        "escape",
    ]
    assert key_names("\x1b[1;5Pj\x1b[200~") == ["j"]
    assert key_names("é\x1b[<0;12;5M") == ["é"]
