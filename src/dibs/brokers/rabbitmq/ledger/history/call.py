"""The task, arguments and options with which a job was enqueued, as far as its ledger entries show them."""

from collections.abc import Mapping
from typing import Any

import msgspec

from dibs.brokers.rabbitmq.ledger.entries import GATED, Enqueued, Merged, Settled
from dibs.brokers.tables.tags import read_headers
from dibs.model.headers import FLOW, TAGS, read_tags
from dibs.model.message import DEFAULT_KEEP, DEFAULT_PRIORITY

_GATED = f'"{GATED}":true'


class RecordedCall(msgspec.Struct, gc=False):
    """A job's call. Other entries fill in some fields if the enqueue is recorded late or never."""

    #: None until an entry names it.
    queue: str | None = None
    task: str | None = None
    priority: int = DEFAULT_PRIORITY
    expires: int | None = None
    keep: int = int(DEFAULT_KEEP * 1000)
    is_private: int = 0
    content_type: str | None = None
    #: As JSON.
    headers: str | None = None
    body: bytes = b""

    @property
    def is_gated(self) -> bool:
        """Whether the job waits in the gate: it is unique, limited or in a flow."""
        return self.headers is not None and _GATED in self.headers

    def name(self, queue: str, task: str | None) -> None:
        """Set the queue and the task, unless they are known."""
        if self.queue is None:
            self.queue = queue
        if self.task is None:
            self.task = task

    def add_enqueued(self, entry: Enqueued) -> None:
        """Take the values of the enqueue. Headers that a worker has added stay."""
        self.name(entry.queue, entry.task)
        self.priority = entry.priority
        self.expires = entry.expires
        self.keep = entry.keep
        self.is_private = int(entry.is_private)
        self.content_type = entry.content_type
        if entry.headers:
            self.headers = _merged(entry.headers, self.headers)
        self.body = entry.body or b""

    def add_headers(self, headers: str) -> None:
        """Add the headers that a worker has recorded, in JSON."""
        self.headers = _merged(self.headers, headers)

    def replace_headers(self, changes: Mapping[str, Any]) -> None:
        """Set these headers, and remove those whose value is None."""
        headers = read_headers(self.headers) | dict(changes)
        kept = {name: value for name, value in headers.items() if value is not None or name not in changes}
        self.headers = msgspec.json.encode(kept).decode() if kept else None

    def add_ended(self, entry: Settled, *, has_ended: bool) -> None:
        """Take the values that an outcome repeats."""
        self.name(entry.queue, entry.task)
        if not has_ended and self.is_gated:  # a unique job may run in the queue of a merged call
            self.queue = entry.queue
        self.keep = entry.keep
        self.is_private = int(entry.is_private)

    def apply_merge(self, merge: Merged) -> None:
        """Take the values that the job has after another call was merged into it."""
        self.priority, self.expires = merge.priority, merge.expires
        if merge.call is None:
            return
        # A deployment changes only the headers of a member, which may have got its arguments since.
        if not (self.body and FLOW in read_tags(read_headers(merge.call.headers))):
            self.body = merge.call.body or b""
        self.headers = _keep_tags_of_member(self.headers, merge.call.headers)

    def forget(self) -> None:
        """Drop the values that only an enqueue supplies."""
        self.priority, self.body = DEFAULT_PRIORITY, b""
        self.expires = self.headers = self.content_type = None


def _keep_tags_of_member(present: str | None, new: str | None) -> str | None:
    """Return the new headers in JSON. A merge is applied last, also if the job has fanned out or got tags since."""
    tags = read_tags(read_headers(present))
    if FLOW not in tags:
        return new
    headers = read_headers(new)
    return msgspec.json.encode(headers | {TAGS: tags | read_tags(headers)}).decode()


def _merged(earlier: str | None, later: str | None) -> str | None:
    """Return the union of two sets of headers in JSON. The later ones win."""
    if earlier is None or later is None or earlier == later:
        return later or earlier
    return msgspec.json.encode(read_headers(earlier) | read_headers(later)).decode()
