"""The checkpoints of one run: restores them, checks each value that is saved, and passes it to the run's watch."""

import time
from _thread import allocate_lock  # bound before gevent can patch it
from collections.abc import Callable, Sequence
from copy import deepcopy
from typing import Any

from msgspec.structs import replace

from dibs.checkpoint import Checkpoint
from dibs.errors import BadArguments, MessageTooLarge, UsageError
from dibs.model import codec
from dibs.model.checkpoints import CHECKPOINT_BYTES, SURVIVAL, read_saved, with_checkpoint
from dibs.model.message import Message, now_ms
from dibs.model.stored_values import json_of
from dibs.outcome import JobInterrupted
from dibs.system.forks import PID
from dibs.text import notices
lazy from dibs.current import Watch
lazy from dibs.functions.signature import Signature


class Saver:
    """Any thread of the run may save. Each of the `guards` can refuse a save by raising.

    Raises:
        BadArguments: a stored value does not fit its annotation.
    """

    def __init__(self, message: Message, signature: Signature, guards: Sequence[Callable[[str], None]]) -> None:
        self._message = message
        self._signature = signature
        self._guards = guards
        self._pid = PID.get()
        self._lock = allocate_lock()
        self._restored = saved = read_saved(message.headers)
        values = {name: data for name, data in saved.stored().items() if name in signature.checkpoints}
        # With only the defaults, the task cannot tell this run from a first one, and writes everything again.
        continues = saved.written and not all(map(self._is_default, values, values.values()))
        #: Each saved value as it is stored, the number of changes, and `Saved.written`. They are replaced together.
        self._state = values, 0, saved.written if continues else {}
        #: The monotonic time of the run's first change.
        self._first_change = 0.0
        #: Set when the run begins.
        self.watch: Watch | None = None
        #: The task's arguments for its checkpoints.
        self.arguments = {name: _RunCheckpoint(self._restore(name), self, name) for name in signature.checkpoints}
        self._warn_of_dropped()

    def begin(self, watch: Watch) -> None:
        """Start the run. Its streams continue behind the items that were written before the checkpoint."""
        self.watch = watch
        if self._restored.written:
            watch.open_journal(self._message, self._state[2])

    def _is_default(self, name: str, data: bytes) -> bool:
        try:
            default = self._signature.place_of(name).write_item(self._signature.checkpoints[name].value)
        except BadArguments:
            return False
        return bool(codec.decode(json_of(data)) == codec.decode(json_of(default)))

    def _restore(self, name: str) -> Any:
        if (data := self._state[0].get(name)) is None:
            return deepcopy(self._signature.checkpoints[name].value)
        return self._signature.place_of(name).read_item(data)

    def _warn_of_dropped(self) -> None:
        """Name the checkpoints that the job has saved and the task no longer has. The rest may not be valid alone."""
        message = self._message
        if dropped := [name for name in self._restored.values if name not in self.arguments]:
            notices.log(
                f"Job {message.id} of task {message.task} continues without its saved {', '.join(dropped)}, which "
                "the task no longer has. Keep a checkpoint until its jobs have ended, or rename all the task's "
                "checkpoints to make them start over."
            )

    def store(self, name: str, value: Any) -> bool:
        """Replace a value, and return whether it has changed. See `Checkpoint.save` for the errors."""
        __tracebackhide__ = True
        if PID.get() != self._pid:
            raise UsageError("A forked child cannot save a checkpoint. Return the position, and save it in the task.")
        for guard in self._guards:
            guard("")
        data = self._signature.place_of(name).write_item(value)
        with self._lock:
            values, changes, _ = self._state
            if values.get(name) == data:
                return False
            values = {**values, name: data}
            if (size_bytes := sum(map(len, values.values()))) > CHECKPOINT_BYTES:
                raise MessageTooLarge(
                    f"Checkpoint {name!r} was not saved: the job's checkpoints would have {size_bytes:,} bytes of "
                    f"JSON, and the limit is {CHECKPOINT_BYTES:,}. To keep larger results, replace the checkpoint "
                    "with steps (@dibs.step). Or store the data elsewhere, and save its address."
                )
            if not self._restored.first_save:
                self._restored = replace(self._restored, first_save=now_ms())
            if not changes:
                self._first_change = time.monotonic()
            journal = None if self.watch is None else self.watch.journal
            self._state = values, changes + 1, {} if journal is None else journal.lengths()
        return True

    def report(self, *, has_changed: bool) -> None:
        """Tell the watch about a save, and raise `JobInterrupted` if the job must continue in another run."""
        __tracebackhide__ = True
        watch, expires = self.watch, self._message.expires
        is_wanted = watch is not None and watch.save(self.encode if has_changed else None)
        if watch is not None and is_wanted and (expires is None or now_ms() < expires):  # or it could not start again
            watch.is_interrupted_at_save = True
            raise JobInterrupted("The job will continue from this checkpoint in another run.")

    def encode(self, *, has_ended: bool = False) -> str:
        """Return the header with the newest values."""
        values, changes, written = self._state
        saved = self._restored.with_stored(values)
        is_in_doubt = saved.is_in_doubt and not has_ended and time.monotonic() - self._first_change < SURVIVAL
        count = saved.count + changes
        return replace(saved, count=count, is_in_doubt=is_in_doubt, written=written).encode()

    @property
    def message(self) -> Message:
        """The job with the newest values."""
        return with_checkpoint(self._message, self.encode(has_ended=True)) if self._state[1] else self._message


class _RunCheckpoint(Checkpoint[Any]):
    def __init__(self, value: Any, saver: Saver, name: str) -> None:
        super().__init__(value)
        self._saver = saver
        self._name = name

    def save(self, value: Any) -> None:
        __tracebackhide__ = True
        has_changed = self._saver.store(self._name, value)
        self._value = value
        self._saver.report(has_changed=has_changed)
