"""The bar that a command shows while it takes in what was recorded."""

import io
from types import SimpleNamespace
from typing import Any

import pytest

from dibs.cli.output import catching_up
from dibs.errors import LedgerUnavailable


class Terminal(io.StringIO):
    """A terminal's standard error."""

    encoding = "utf-8"

    def isatty(self) -> bool:
        return True


def take_in(
    screen: io.StringIO,
    monkeypatch: pytest.MonkeyPatch,
    *,
    timeout: float = 0.0,
    fails: bool = False,
    missed: int = 0,
) -> str:
    ledger: Any = SimpleNamespace(on_progress=None, missed=missed)
    monkeypatch.setattr(catching_up, "_TIMEOUT", timeout)
    monkeypatch.setattr("sys.stderr", screen)
    monkeypatch.setenv("TERM", "xterm")
    with catching_up.catching_up(ledger):
        for read in (0, 500, 1000):
            ledger.on_progress(read, 1000)
        ledger.on_progress(0, 0)
        if fails:
            raise LedgerUnavailable("gone")
    return screen.getvalue()


def test_a_terminal_gets_a_bar_that_is_cleared(monkeypatch: pytest.MonkeyPatch) -> None:
    drawn = take_in(Terminal(), monkeypatch)

    lines = drawn.split("\r\x1b[2K")
    assert [line.split()[-4:] for line in lines[:3]] == [
        ["0", "of", "1,000", "records"],
        ["500", "of", "1,000", "records"],
        ["1,000", "of", "1,000", "records"],
    ]
    assert lines[1].count("█") == lines[1].count("░") == 15
    assert lines[3] == ""
    assert "\n" not in drawn


def test_the_bar_fits_on_one_row_which_is_all_that_can_be_taken_away(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "60")

    drawn = take_in(Terminal(), monkeypatch)

    assert [len(row) for row in drawn.split("\r\x1b[2K")] == [60, 60, 60, 0]


def test_what_went_before_it_was_read_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    said = take_in(io.StringIO(), monkeypatch, timeout=60.0, missed=1200)

    assert said.startswith("dibs: 1,200 entries of the ledger were deleted before they were read,")


def test_where_it_takes_no_time_nothing_is_drawn(monkeypatch: pytest.MonkeyPatch) -> None:
    assert take_in(Terminal(), monkeypatch, timeout=60.0) == ""


def test_nothing_is_drawn_without_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    assert take_in(io.StringIO(), monkeypatch) == ""


def test_the_bar_is_gone_before_an_error_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = Terminal()

    with pytest.raises(LedgerUnavailable):
        take_in(screen, monkeypatch, fails=True)

    assert screen.getvalue().endswith("\r\x1b[2K")
