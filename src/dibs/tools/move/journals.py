"""Reads the journals that move with their jobs."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.brokers.move_contract import BATCH_BYTES, MoveItem
from dibs.errors import LedgerUnavailable
from dibs.model.checkpoints import may_have_steps, without_mark
from dibs.model.journal import has_journal, read_size, with_journal


def with_journals(origin: Broker, pieces: Sequence[MoveItem]) -> Iterator[list[MoveItem]]:
    """Yield the items with their journals, in batches that fit into memory. An unreadable journal is a flaw."""
    # On RabbitMQ, a job whose worker has died lacks the header.
    may_lack_header = not origin.capabilities.is_ledger_exact
    asked = [
        each.id
        for each in pieces
        if has_journal(each.message.headers)
        or (may_lack_header and (each.is_doubtful or may_have_steps(each.message)))
    ]
    try:
        sizes = origin.ledger.journal_sizes(asked) if asked else {}
    except LedgerUnavailable as error:
        sizes, flaw = {}, f"It has written output, which is in the source's ledger. {error}"
        pieces = [replace(each, flaw=flaw) if has_journal(each.message.headers) else each for each in pieces]
    batch: list[MoveItem] = []
    size_bytes = 0
    for piece in pieces:
        batch.append(
            _with_journal(origin, piece)
            if sizes.get(piece.id)
            else replace(piece, message=without_mark(piece.message))
        )
        size_bytes += sizes.get(piece.id, 0)
        if size_bytes >= BATCH_BYTES:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch


def _with_journal(origin: Broker, piece: MoveItem) -> MoveItem:
    message = with_journal(piece.message, read_size(piece.message.headers))
    return replace(piece, message=message, journal=origin.ledger.journal(piece.id))
