"""The reports that an executor has not sent yet, in memory that its supervisor can read.

A message on the socket costs more than a short job, so reports travel in batches. The supervisor reads this memory
only if a batch does not come: the executor has died, or its next job is long. So a job that has ended never runs
again because of the job after it.

The first word has a checksum, and the number and the length of the reports. So neither side needs a lock. The second
word is `Reports.first`, and the reports follow.
"""

import mmap
from binascii import crc32
from typing import cast

import msgspec

from dibs.worker.frames import Report, Reports

#: The size of the memory.
BYTES = 64 * 1024
_HEADER_BYTES = 16
_ONE_REPORT = 1 << 16
_32_BITS = (1 << 32) - 1

_encode = msgspec.msgpack.Encoder().encode


class Mirror:
    """One side's view. The executor calls `add`, `to_frame` and `clear`, and the supervisor calls `read`."""

    def __init__(self, descriptor: int) -> None:
        self._map = mmap.mmap(descriptor, BYTES)
        self._words = memoryview(self._map).cast("Q")
        self._checksum = 0
        #: The lower half of the first word. 0 if no report waits.
        self.extent = 0
        self._map.seek(_HEADER_BYTES)

    def add(self, report: Report) -> bool:
        """Keep a report, and return True, if it fits."""
        data = _encode(report)
        try:
            self.extent += _ONE_REPORT + self._map.write(data)
        except ValueError:
            return False
        self._checksum = checksum = crc32(data, self._checksum)
        self._words[0] = checksum << 32 | self.extent
        return True

    def to_frame(self) -> Reports:
        """Return the reports for `pack`, which need not encode them again."""
        count, length = divmod(self.extent, _ONE_REPORT)
        encoded = msgspec.Raw(_to_array(count, self._map[_HEADER_BYTES : _HEADER_BYTES + length]))
        return Reports(self._words[1], cast("list[Report]", encoded))

    def clear(self) -> None:
        """Forget the reports, which were sent."""
        first = self._words[1] + self.extent // _ONE_REPORT
        self._words[0] = self.extent = 0
        self._words[1] = first
        self._checksum = first & _32_BITS
        self._map.seek(_HEADER_BYTES)

    def read(self) -> Reports | None:
        """Return the reports. None if there are none, or if the executor is just changing them."""
        word, first = self._words[:2]
        count, length = divmod(word & _32_BITS, _ONE_REPORT)
        data = self._map[_HEADER_BYTES : _HEADER_BYTES + length]
        if not count or crc32(data, first & _32_BITS) != word >> 32:
            return None
        return Reports(first, msgspec.msgpack.decode(_to_array(count, data), type=list[Report]))

    def close(self) -> None:
        """Unmap the memory."""
        self._words.release()
        self._map.close()


def _to_array(count: int, items: bytes) -> bytes:
    """Return the "array 16" of msgpack that has these encoded items."""
    return b"\xdc" + count.to_bytes(2) + items
