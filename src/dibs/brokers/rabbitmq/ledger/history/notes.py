"""The progress, log lines, checkpoints and snoozes that a job has reported. The newest of each counts."""

from __future__ import annotations

from typing import Any

import msgspec

from dibs.model.checkpoints import read_saved
from dibs.model.headers import CHECKPOINT, SNOOZE_REASON, SNOOZES

#: A count in JSON can be too large for msgpack, and any client can write to the stream.
_COUNTS = 2**63


class Notes(msgspec.Struct, gc=False):
    """Each value comes with its time. At equal times the greater value counts, so the order does not matter."""

    progress: tuple[int, bytes] | None = None
    log: tuple[int, list[str]] | None = None
    #: `Saved.count` and the header.
    checkpoint: tuple[int, int, str] | None = None
    #: The number of snoozes, whether a failure has followed the last one, and its reason.
    snoozes: tuple[int, int, bool, str] | None = None

    @property
    def headers(self) -> dict[str, Any]:
        """The job's headers that these values replace. None stands for a removed one."""
        headers: dict[str, Any] = {} if self.checkpoint is None else {CHECKPOINT: self.checkpoint[2]}
        if self.snoozes is not None:
            _, count, has_failed, reason = self.snoozes
            headers |= {SNOOZES: count, SNOOZE_REASON: None if has_failed else reason}
        return headers

    def add_progress(self, at: int, progress: bytes) -> None:
        """Record progress, in JSON."""
        self.progress = (at, progress) if self.progress is None else max((at, progress), self.progress)

    def add_log(self, at: int, lines: list[str]) -> None:
        """Record the last lines of the log."""
        self.log = (at, lines) if self.log is None else max((at, lines), self.log)

    def add_checkpoint(self, at: int, header: str) -> None:
        """Record the header `CHECKPOINT`."""
        new = (at, read_saved({CHECKPOINT: header}).count % _COUNTS, header)
        self.checkpoint = max(new, self.checkpoint or new)

    def add_snoozes(self, at: int, count: int, reason: str | None) -> None:
        """Record `Ended.snoozes`."""
        new = (at, count, reason is None, reason or "")
        self.snoozes = max(new, self.snoozes or new)

    def forget_headers_before(self, at: int) -> None:
        """Drop the checkpoints and snoozes that were reported before `at`."""
        if self.checkpoint is not None and self.checkpoint[0] < at:
            self.checkpoint = None
        self._forget_snoozes_before(at)

    def forget_before(self, at: int) -> None:
        """Drop the values that were reported before `at`, except the checkpoints, which outlast a replay."""
        self._forget_snoozes_before(at)
        if self.progress is not None and self.progress[0] < at:
            self.progress = None
        if self.log is not None and self.log[0] < at:
            self.log = None

    def _forget_snoozes_before(self, at: int) -> None:
        if self.snoozes is not None and self.snoozes[0] < at:
            self.snoozes = None
