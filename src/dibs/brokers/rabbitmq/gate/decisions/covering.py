"""Holds the keys of the pending jobs that cover their children. Every leader derives them from the log of flows.

The report of a run can overtake the record of its fan-out. So the keys of such a run, and those of a lost worker,
stay in use until a barrier has shown that the record is read.
"""

import logging
from collections.abc import Container, Iterable
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.decisions.barriers import Barriers, Change
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle
from dibs.brokers.rabbitmq.gate.flows.state import FlowState
from dibs.brokers.rabbitmq.gate.leader.worker_registry import Peer
from dibs.model.covering import FREED, find_kept_above, without_key
from dibs.model.keys import Keys
from dibs.model.message import Message
from dibs.text.logformat import one_line

_log = logging.getLogger("dibs.worker")


class Cover(NamedTuple):
    """A pending job, without its body, and the keys that it holds."""

    message: Message
    keys: Keys


class Covers:
    """The keys that are in use although no worker holds their jobs."""

    def __init__(self, lifecycle: JobLifecycle, barriers: Barriers, flows: FlowState) -> None:
        self._lifecycle = lifecycle
        self._backlog, self._waitlist = lifecycle.backlog, lifecycle.waitlist
        self._barriers = barriers
        self._flows = flows
        #: By the job's name in the tables of flows.
        self.held: dict[str, Cover] = {}
        #: The id and enqueue time of each of those jobs.
        self._calls: set[tuple[str, int | None]] = set()
        #: Those into which a call may be dropped, by unique key and name. After a replay, a key can have several.
        self._by_unique: dict[str, dict[str, Message]] = {}
        #: The same for the fan-outs that are reported and not read yet.
        self._unread: dict[str, Message] = {}

    def on_reported(self, peer: Peer, tokens: Iterable[str]) -> None:
        """Let these runs count as running until their fan-outs have been read. Call it before their tokens end."""
        for token in tokens:
            self.bridge(peer, [token])
            if (job := self._backlog.jobs.get(token)) is not None and job.keys.unique and not job.keys.is_member:
                message = self._unread[job.keys.unique] = self._backlog.load(job)
                self._barriers.defer(Change(partial(self._forget_unread, job.keys.unique, message)))

    def bridge(self, peer: Peer, tokens: Iterable[str]) -> None:
        """Keep the keys of these runs in use until the records that are stored by now have been read."""
        for token in tokens:
            hold = peer.holds.get(token)
            if hold is not None and hold.keys is not None and hold.keys.is_gated:
                self._waitlist.hold(hold.keys)
                self._barriers.defer(Change(partial(self._waitlist.free, hold.keys)))

    def add(self, name: str, message: Message, keys: Keys) -> None:
        """Hold the keys of a pending job. Its run is over, even if its worker never reports that."""
        if name in self.held:
            return
        message = replace(message, body=b"")
        self.held[name] = Cover(message, keys)
        self._calls.add((message.id, message.enqueued))
        self._waitlist.hold(keys)
        if keys.unique and not keys.is_member:
            self._unread.pop(keys.unique, None)
            self._by_unique.setdefault(keys.unique, {})[name] = message
        for job in self._backlog.find(message.id):
            if self.has_fanned_out(job.message):
                self._lifecycle.end(job.token)

    def remove(self, name: str) -> None:
        """Free the keys of a job, if it holds any."""
        if name not in self.held:
            return
        message, keys = self.held.pop(name)
        self._calls.discard((message.id, message.enqueued))
        self._waitlist.free(keys)
        self._stop_skipping(name, keys.unique)

    def free_kept_above(self, member: Message) -> None:
        """Make the ancestors of a member free its keys. Every leader does so again when the member begins to wait."""
        if not self.held:
            return
        for key in find_kept_above(member.headers):
            for name in self._flows.table.waiting_for(self._flows.find([member.id])):
                if name in self.held and key in self.held[name].keys.all_keys:
                    self._free(name, key)

    def _free(self, name: str, key: str) -> None:
        message, keys = self.held[name]
        self.held[name] = Cover(message, rest := without_key(keys, key))
        self._waitlist.hold(rest)
        self._waitlist.free(keys)
        if key == keys.unique:
            self._stop_skipping(name, key)
        _log.warning(FREED, one_line(message.id))

    def on_cancel(self, ids: Container[str]) -> None:
        """Drop no further call into these jobs. They keep their keys until they have ended."""
        self._unread = {unique: job for unique, job in self._unread.items() if job.id not in ids}
        for name, cover in self.held.items():
            if cover.message.id in ids:
                self._stop_skipping(name, cover.keys.unique)

    def has_fanned_out(self, call: Message) -> bool:
        """Return whether this call's job is among the holders."""
        return (call.id, call.enqueued) in self._calls

    def find(self, unique: str) -> Message | None:
        """Return the pending job that counts as running with this unique key."""
        return next(iter(self._by_unique.get(unique, {}).values()), self._unread.get(unique))

    def _stop_skipping(self, name: str, unique: str) -> None:
        holders = self._by_unique.get(unique, {})
        if holders.pop(name, None) is not None and not holders:
            del self._by_unique[unique]

    def _forget_unread(self, unique: str, message: Message) -> None:
        if self._unread.get(unique) is message:
            del self._unread[unique]
