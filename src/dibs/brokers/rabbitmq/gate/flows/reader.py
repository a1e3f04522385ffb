"""Reads the log of flows in order, and tracks the messages that the next snapshot replaces. It needs no connection.

The log has lists of records, and the messages of leaders: barriers, crash counts, rate states, and lists that are
split into parts.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import islice

from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.rabbitmq.gate.protocol import Barrier, LoggedRates, LogPart, Returns, Signal
from dibs.brokers.rabbitmq.queues.gate_stamp import new_token

#: The largest part. Amazon MQ allows messages of 512 KiB by default.
PART_BYTES = 256 * 1024


class LogReader:
    """One term's position in the log. A tag is a delivery tag."""

    def __init__(self, leader_name: str) -> None:
        self._leader_name = leader_name
        #: False while this leader has no access to the log. Nothing waits for a barrier then.
        self.is_expected = False
        self._unread: deque[tuple[int, bytes | Signal | None]] = deque()
        #: The counts of the last barrier that was requested, that was sent, and that came back.
        self._wanted = self._sent = self._read = 0
        #: The barrier that completes the takeover. None until the first delivery.
        self._takeover: int | None = None
        self._parts: dict[str, dict[int, LogPart]] = {}
        self._barriers: list[int] = []
        #: The last message that was read and is unacknowledged, or 0.
        self.last_tag = 0
        #: The number of such messages, without the parts of this leader.
        self.held = 0

    @property
    def is_ready(self) -> bool:
        """Whether everything that former leaders held or published has been read."""
        return self._takeover is not None and self._takeover <= self._read

    @property
    def last_barrier(self) -> int:
        """The count of the last barrier that came back."""
        return self._read

    @property
    def unread_count(self) -> int:
        """The number of messages that were delivered and not read."""
        return len(self._unread)

    def add(self, tag: int, content: bytes | Signal | None) -> None:
        """Queue a delivery: encoded records, or the message of a leader."""
        if self._takeover is None:  # until now, a former leader could store a snapshot behind an earlier barrier
            self._takeover = self.request_barrier()
        self._unread.append((tag, content))

    def request_barrier(self) -> int:
        """Return the count of a barrier that follows all messages that are in the log now."""
        self._wanted = self._sent + 1
        return self._wanted

    def has_read(self, barrier: int) -> bool:
        """Return whether the takeover is complete, and the messages before this barrier have been read."""
        return not self.is_expected or (self.is_ready and barrier <= self._read)

    def repeat_barrier(self) -> None:
        """Request a barrier if one is missing. A former leader or a purge on the server may have removed it."""
        if self._read < self._sent:
            self.request_barrier()

    def take_barrier(self) -> Barrier | None:
        """Return the barrier that must be sent now."""
        if self._wanted <= self._sent:
            return None
        self._sent = self._wanted
        return Barrier(self._leader_name, self._sent)

    def take_spent(self) -> list[int]:
        """Return the tags of the barriers that were read, which the caller must acknowledge."""
        tags, self._barriers = self._barriers, []
        return tags

    def read(self) -> bytes | Returns | LoggedRates | None:
        """Return the next encoded records, crash counts or rate states. Apply them before you read again."""
        while self._unread:
            tag, content = self._unread.popleft()
            if isinstance(content, Barrier):
                self._barriers.append(tag)
                if content.owner == self._leader_name:
                    self._read = max(self._read, content.count)
                continue
            self.last_tag = tag
            if isinstance(content, LogPart) and content.owner == self._leader_name:
                continue  # it was applied before it was published
            self.held += 1
            if isinstance(content, LogPart):
                content = self._join(content)
            if isinstance(content, bytes | Returns | LoggedRates):
                return content
        return None

    def split(self, body: bytes) -> Iterator[LogPart]:
        """Yield the parts of encoded records. They fit any server, however large one job is."""
        starts, name = range(0, len(body), PART_BYTES), new_token()
        for index, start in enumerate(starts):
            yield LogPart(self._leader_name, name, index, len(starts), body[start : start + PART_BYTES])

    def replace_held(self) -> tuple[int, list[LogPart]]:
        """Begin a snapshot. Return the tag up to which it replaces messages, and the parts that it must repeat.

        After the takeover, a missing part will not arrive: its leader died, and acknowledged nothing.
        """
        if self.is_ready:
            self._parts.clear()
        tag, self.last_tag, self.held = self.last_tag, 0, 0
        self._barriers = [
            each for each in self._barriers if each > tag
        ]  # a second acknowledgement closes the channel
        return tag, [part for parts in self._parts.values() for part in parts.values()]

    def _join(self, part: LogPart) -> bytes | None:
        parts = self._parts.setdefault(part.id, {})
        parts[part.index] = part
        if len(parts) < part.count:
            return None
        del self._parts[part.id]
        return b"".join(parts[index].data for index in sorted(parts))


class Feed:
    """The records that were read and not applied. The caller takes slices from both deques in turn.

    A large flow then does not hold up the messages behind it. Records may be applied in any order. Only the fan-outs
    of one flow keep theirs, because the first of two runs counts.
    """

    def __init__(self) -> None:
        #: The rest of the last message.
        self.current: deque[FlowRecord] = deque()
        #: The large messages, which later ones overtake.
        self.large: deque[FlowRecord] = deque()
        #: The flows in `large`, and the last barrier that was read before them.
        self._flows: set[str] = set()
        self._barrier = 0

    def __bool__(self) -> bool:
        """Tell whether any record is left."""
        return bool(self.current or self.large)

    @property
    def flows(self) -> set[str]:
        """The flows of which only some members may be applied."""
        return {record.flow for record in islice(self.current, 1)}.union(self._flows if self.large else ())

    def add(self, message: Sequence[FlowRecord], *, is_large: bool, barrier: int) -> None:
        """Add the records of a message. `barrier` is the last one that was read."""
        if not self.large:
            self._flows, self._barrier = set(), barrier
        if is_large or any(record.children and record.flow in self._flows for record in message):
            self.large += message
            self._flows.update(record.flow for record in message)
        else:
            self.current += message

    def has_passed(self, barrier: int) -> bool:
        """Return whether no large message is left that may precede this barrier."""
        return not self.large or barrier <= self._barrier
