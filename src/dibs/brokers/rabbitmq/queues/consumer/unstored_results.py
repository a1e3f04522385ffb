"""Holds a worker back while the server stores its large results.

An outcome is stored in the background. Jobs that are faster than that would pile their results up in memory, and all
of them would run again if the worker died.
"""

from dibs.brokers.rabbitmq.queues.consumer.held import HeldMessage

#: Only a result above this size counts, so the usual jobs cost no bookkeeping.
LARGE_BYTES = 16 * 1024
#: The worker takes no job while more bytes than this are on their way.
_MOST_BYTES = 4 * 1024 * 1024
#: Seconds between its checks meanwhile.
CHECK_INTERVAL = 0.005


class UnstoredResults:
    """The sizes of the results whose jobs are not acknowledged yet. Used on the worker's thread."""

    def __init__(self) -> None:
        self._sizes: dict[HeldMessage, int] = {}
        self._total_bytes = 0
        #: Whether they exceeded the bound at the last `add` or `check`.
        self.is_full = False

    def add(self, hold: HeldMessage, result_bytes: int) -> None:
        """Count the result of a delivery that is being settled."""
        self._sizes[hold] = result_bytes
        self._total_bytes += result_bytes
        self.is_full = self._total_bytes > _MOST_BYTES

    def check(self) -> bool:
        """Forget the results that are no longer on their way, and return `is_full`."""
        self._sizes = {hold: size for hold, size in self._sizes.items() if not hold.is_finished}
        self._total_bytes = sum(self._sizes.values())
        self.is_full = self._total_bytes > _MOST_BYTES
        return self.is_full
