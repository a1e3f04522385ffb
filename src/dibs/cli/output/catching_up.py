"""Shows a progress bar while a command loads the ledger, and warns of missing history (RabbitMQ)."""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from dibs.app import Dibs
from dibs.cli.output.formatting import clock_seconds
from dibs.ledger.ledger import Ledger
from dibs.tools.harness.screen import Screen

#: Seconds before the bar appears. Most commands have very few records to load.
_TIMEOUT = 0.4
_WIDTH = 30


@contextmanager
def catching_up(ledger: Ledger) -> Iterator[Ledger]:
    """Yield the ledger, with a bar while a query loads many records. Warn if records were deleted unread."""
    screen, begun = Screen(sys.stderr), time.monotonic()

    def draw(read: int, total: int) -> None:
        if total > 0 and time.monotonic() - begun > _TIMEOUT:
            share = min(read / total, 1.0)
            full, empty = ("█", "░") if screen.has_drawing else ("#", ".")
            drawn = (full * round(share * _WIDTH)).ljust(_WIDTH, empty)
            screen.transient(f"reading the ledger  {drawn}  {share:4.0%}  {read:,} of {total:,} records")

    try:
        ledger.on_progress = draw
        yield ledger
    finally:
        ledger.on_progress = None
        screen.clear()
    if ledger.missed:
        print(
            f"dibs: {ledger.missed:,} entries of the ledger were deleted before they were read, so some job "
            "history is missing. To keep more, raise ledger_age= and ledger_bytes= in the URL.",
            file=sys.stderr,
        )


def warn_if_incomplete(app: Dibs, start: int) -> None:
    """Warn if the counts of a range with this start lack runs that the ledger no longer has."""
    if not app.broker.capabilities.is_ledger_exact and start < (since := app.broker.ledger.counted_since()):
        print(
            f"dibs: Counts before {clock_seconds(since)} are incomplete: the server has deleted the ledger's oldest "
            "entries.",
            file=sys.stderr,
        )
