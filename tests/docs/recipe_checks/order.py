"""The job outlasts its retries, and its daily run finds the repair."""

from datetime import timedelta
from pathlib import Path

from books import book

from dibs.testing import Sandbox

with Sandbox(failures="raise") as sandbox:
    deposit, withdrawal = book.enqueue(1, "deposit"), book.enqueue(1, "withdrawal")
    sandbox.advance(timedelta(days=2))
    assert (deposit.status(), withdrawal.status()) == ("delayed", "ready")

    Path("account-1").mkdir()
    sandbox.advance(timedelta(days=1))

    assert Path("account-1", "entries").read_text().split() == ["deposit", "withdrawal"]
