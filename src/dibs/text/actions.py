"""The words for a record of the audit, in a terminal and on a page. The caller escapes them."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dibs.ledger.audit import AuditRecord

#: The targets that are named.
_NAMED = 3


def describe_action(record: AuditRecord) -> str:
    """Return what an action was applied to: "emails (task shop.send)"."""
    targets = ", ".join(record.targets[:_NAMED]) + " and more" * (len(record.targets) > _NAMED)
    return f"{targets} ({record.details})" if targets and record.details else targets or record.details


def describe_user(record: AuditRecord) -> str:
    """Return the user's name, with a mark if no login proved it."""
    if record.user is None:
        return "unknown"
    return record.user if record.is_verified else f"{record.user} (unverified)"


def describe_source(record: AuditRecord) -> str:
    """Return the tool and its place: "cli on web-1", or "dashboard from 10.0.0.7"."""
    if record.origin is None:
        return record.source
    return f"{record.source} {'from' if record.source == 'dashboard' else 'on'} {record.origin}"
