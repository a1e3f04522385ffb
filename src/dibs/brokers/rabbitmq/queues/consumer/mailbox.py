"""The deliveries that a consumer's I/O thread shares with the worker's thread.

A delivery arrives, is taken by the worker, and leaves when the worker settles it. Every method is thread-safe.
"""

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence

from dibs.brokers.contract import PREFETCH_BYTES
from dibs.brokers.faults import Faults
from dibs.brokers.rabbitmq.ledger.control import ControlState
from dibs.brokers.rabbitmq.queues.consumer.held import HeldMessage
from dibs.errors import DibsError
from dibs.model.message import Delivery
from dibs.system.polling import Waker


class DeliveryMailbox:
    """Owns the shared state and its lock. `read_end` is readable when the worker must call `take`."""

    def __init__(self, control: ControlState | None) -> None:
        self._control = control
        self._lock = threading.Lock()
        self._waker = Waker()
        self.read_end = self._waker.fileno()
        self._is_readable = False
        #: Deliveries that the worker has not taken, with their time of arrival.
        self._arrived: deque[tuple[float, Delivery]] = deque()
        #: Deliveries that the worker has taken and not settled. The other two are subsets.
        self._taken: dict[HeldMessage, Delivery] = {}
        self._lost: dict[HeldMessage, Delivery] = {}
        self._cancelled: dict[HeldMessage, Delivery] = {}
        #: How many more deliveries the worker wanted in its last `take`.
        self._room = 0
        self._error: DibsError | None = None
        self.faults = Faults()
        #: How often `check_overdue` found overdue deliveries.
        self.overdue_count = 0
        #: In a strict order, each queue's rank. `take` prefers the lowest.
        self.ranks: Mapping[str, int] = {}
        #: See `Consumer.set_slots`.
        self.slots: float = math.inf
        #: At least the bytes of `_arrived`.
        self._arrived_bytes = 0

    def is_full(self) -> bool:
        """Tell whether every slot has a delivery, and those that wait exceed `PREFETCH_BYTES`."""
        if self._arrived_bytes <= PREFETCH_BYTES:
            return False
        with self._lock:
            self._arrived_bytes = sum(len(delivery.message.body) for _, delivery in self._arrived)
            return self._arrived_bytes > PREFETCH_BYTES and len(self._arrived) + len(self._taken) >= self.slots

    def put(self, deliveries: Iterable[Delivery]) -> None:
        """Add deliveries and wake the worker."""
        now = time.monotonic()
        with self._lock:
            for delivery in deliveries:
                self._arrived.append((now, delivery))
                self._arrived_bytes += len(delivery.message.body)
            self._wake()

    def take(self, limit: int) -> list[Delivery]:
        """Give the worker at most `limit` deliveries, or raise the consumer's error."""
        with self._lock:
            if self._is_readable:
                self._is_readable = False
                self._waker.clear()
            if self._error is not None:
                raise self._error
            if self.ranks:
                self._arrived = deque(sorted(self._arrived, key=lambda each: self.ranks[each[1].message.queue]))
            deliveries: list[Delivery] = []
            while self._arrived and len(deliveries) < limit:
                _, delivery = self._arrived.popleft()
                self._taken[delivery.receipt] = delivery
                deliveries.append(delivery)
            if self.ranks:  # `check_overdue` needs the oldest first
                self._arrived = deque(sorted(self._arrived, key=lambda each: each[0]))
            self._cancelled |= self._find_cancelled(deliveries)
            self._room = limit - len(deliveries)
        return deliveries

    @property
    def has_arrivals(self) -> bool:
        """Whether `take` would return a delivery."""
        return bool(self._arrived)

    def arrived_ranks(self) -> list[int]:
        """Return the rank of each delivery that the worker has not taken."""
        with self._lock:
            return [self.ranks[delivery.message.queue] for _, delivery in self._arrived]

    def adopt(self, deliveries: Sequence[Delivery]) -> None:
        """Track deliveries that the worker has taken from the gate."""
        with self._lock:
            self._taken.update((delivery.receipt, delivery) for delivery in deliveries)
            self._cancelled |= self._find_cancelled(deliveries)

    def remove(self, holds: Sequence[HeldMessage]) -> list[tuple[bool, bool]]:
        """Remove settled deliveries. Return for each whether its outcome is accepted, and whether it was lost."""
        found = []
        with self._lock:
            for hold in holds:
                is_lost = self._lost.pop(hold, None) is not None
                self._cancelled.pop(hold, None)
                is_taken = self._taken.pop(hold, None) is not None
                # A lost message without a key cannot be recognised when it is redelivered.
                found.append((is_taken and not (is_lost and hold.key is None), is_lost))
        return found

    def taken(self) -> dict[HeldMessage, Delivery]:
        """Return the deliveries that the worker has taken and not settled."""
        with self._lock:
            return dict(self._taken)

    def deliveries(self) -> list[Delivery]:
        """Return the deliveries that are not settled, taken or not."""
        with self._lock:
            return [*self._taken.values(), *(delivery for _, delivery in self._arrived)]

    def lost(self) -> Sequence[Delivery]:
        """Return the taken deliveries whose channel has closed."""
        with self._lock:
            return tuple(self._lost.values())

    def is_lost(self, hold: HeldMessage) -> bool:
        """Tell whether this delivery is among those of `lost`."""
        return hold in self._lost

    def cancelled(self) -> Sequence[Delivery]:
        """Return the taken deliveries that have a cancel request."""
        with self._lock:
            return tuple(self._cancelled.values())

    def mark_lost(self, holds: Iterable[HeldMessage]) -> None:
        """Tell the worker that the channel of these deliveries has closed."""
        with self._lock:
            self._lost |= {hold: self._taken[hold] for hold in holds if hold in self._taken}
            self._wake()

    def mark_redelivered(self, hold: HeldMessage) -> None:
        """Tell the worker that a lost delivery is held again."""
        with self._lock:
            self._lost.pop(hold, None)
            self._wake()

    def mark_cancelled(self, holds: Iterable[HeldMessage] = ()) -> None:
        """Tell the worker about new cancel requests: those in the control stream, and those for `holds`."""
        with self._lock:
            cancelled = self._find_cancelled(self._taken.values())
            cancelled |= {hold: self._taken[hold] for hold in holds if hold in self._taken}
            if cancelled.keys() - self._cancelled.keys():
                self._cancelled |= cancelled
                self._wake()

    def unfilled_room(self, limit: int) -> int:
        """Return how many deliveries the worker wants beyond those that have arrived."""
        with self._lock:
            return min(self._room, limit) - len(self._arrived)

    def check_overdue(self, timeout: float) -> tuple[float, list[Delivery]]:
        """Return the seconds until the oldest untaken delivery is overdue, or 0 and all untaken deliveries.

        An overdue delivery shows that the worker has no room.
        """
        with self._lock:
            if self._arrived:
                if (rest := self._arrived[0][0] + timeout - time.monotonic()) > 0:
                    return rest, []
                self._room = 0
                self.overdue_count += 1
            return 0.0, [delivery for _, delivery in self._arrived]

    def withdraw(self, matches: Callable[[Delivery], bool]) -> list[Delivery]:
        """Remove and return matching deliveries that the worker has not taken."""
        with self._lock:
            found = [delivery for _, delivery in self._arrived if matches(delivery)]
            self._arrived = deque(entry for entry in self._arrived if not matches(entry[1]))
        return found

    def clear(self) -> list[Delivery]:
        """Remove and return all deliveries, taken or not."""
        with self._lock:
            held = [*self._taken.values(), *(delivery for _, delivery in self._arrived)]
            self._arrived.clear()
            self._taken.clear()
        return held

    @property
    def error(self) -> DibsError | None:
        """The error that stops the consumer and that waiting does not fix."""
        return self._error

    def set_error(self, error: DibsError | None) -> None:
        """Set or clear `error`, and wake the worker."""
        with self._lock:
            self._error = error
            self._wake()

    def report(self, step: Hashable, error: DibsError | None) -> None:
        """Tell the worker that a step in the background has failed, or with None that it has succeeded."""
        if error is None:
            self.faults.succeed(step)
        else:
            self.faults.fail(step, error)
            self.wake()

    def wake(self) -> None:
        """Make the worker call `take`, by which it reports its room."""
        with self._lock:
            self._wake()

    def close(self) -> None:
        """Close the descriptors."""
        with self._lock:
            self._is_readable = True  # an I/O thread that outlives the consumer must not write to them
        self._waker.close()

    def _wake(self) -> None:
        if not self._is_readable:
            self._is_readable = True
            self._waker.wake()

    def _find_cancelled(self, deliveries: Iterable[Delivery]) -> dict[HeldMessage, Delivery]:
        if self._control is None or not self._control.cancels:
            return {}
        return {delivery.receipt: delivery for delivery in deliveries if self._control.means(delivery.message)}
