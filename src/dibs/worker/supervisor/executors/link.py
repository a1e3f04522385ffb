"""The supervisor's end of its connection to one executor: frames on a socket, and permits in a pipe.

Sending never blocks: frames that the socket does not accept wait in an outbox. An executor needs one permit to start
a job, so taking the permits back recalls the jobs that it has not started.
"""

from collections.abc import Sequence

from dibs.brokers.batches import Group
from dibs.model.message import Delivery
from dibs.system import permits
from dibs.system.parent import receive_descriptors
from dibs.system.sockets import connected_pair, open_sent
from dibs.worker.frames import Frame, FrameReader, Reports, Starts, pack
from dibs.worker.report_mirror import Mirror
from dibs.worker.supervisor.logins import LoginChannel

#: The maximum bytes per read from the socket.
_READ_BYTES = 64 * 1024
#: The most bytes of bodies in one frame, if they have equal sizes. No job starts before its whole frame has arrived.
_FRAME_BYTES = 128 * 1024


class Channels:
    """The socket and the pipe of permits between the supervisor and one executor."""

    def __init__(self) -> None:
        self.socket, self.theirs = connected_pair()
        self.socket.setblocking(False)
        self.permits, self.permit_writer = permits.open_permits()

    def close(self) -> None:
        """Close all ends."""
        self.socket.close()
        self.theirs.close()
        permits.close(self.permits)
        permits.close(self.permit_writer)


class Link:
    """Sends and receives the frames of one executor. It owns the channels."""

    def __init__(self, channels: Channels) -> None:
        self._channels = channels
        self._socket, self._permits, self._permit_writer = channels.socket, channels.permits, channels.permit_writer
        self._inbox = FrameReader()
        self._outbox = bytearray()
        self._epoch = 0
        #: The number of jobs in the outbox whose permits have not been sent.
        self._unpermitted = 0
        #: Whether the supervisor is waiting for the socket to become writable.
        self.is_clogged = False
        #: Whether the executor has closed its end of the socket.
        self.is_silent = False
        #: Set before the executor is ready, if its app supplies the broker's login.
        self.login_channel: LoginChannel | None = None
        self._received: list[int] = []
        #: Set before the executor's first frame, if the system has shared memory.
        self.mirror: Mirror | None = None
        #: The number of reports that have come in batches or through the mirror.
        self._reported = 0

    def fileno(self) -> int:
        """Return the socket's descriptor."""
        return self._socket.fileno()

    @property
    def has_unsent(self) -> bool:
        """Whether the outbox has frames."""
        return bool(self._outbox)

    def post(self, *frames: Frame) -> None:
        """Put frames into the outbox; `flush` sends them."""
        pack(frames, self._outbox)

    def post_starts(self, first: int, part: Sequence[Delivery], *, body_bytes: int, may_hold: bool) -> None:
        """Put a list or a group into the outbox, with run numbers from `first` on. `flush` sends the permits too."""
        if body_bytes > _FRAME_BYTES and len(part) > 1:
            half = len(part) // 2
            self.post_starts(first, part[:half], body_bytes=body_bytes // 2, may_hold=may_hold)
            self.post_starts(first + half, part[half:], body_bytes=body_bytes // 2, may_hold=may_hold)
            return
        if type(part) is Group:
            frame = Starts(first, self._epoch, [], part.columns, may_hold)
        else:
            frame = Starts(first, self._epoch, [each.message for each in part], None, may_hold)
        pack((frame,), self._outbox)
        self._unpermitted += len(part)

    def flush(self) -> bool:
        """Send the permits, then as much of the outbox as the socket accepts. Return whether frames are left."""
        if self._unpermitted:
            permits.give(self._permit_writer, bytes((self._epoch,)) * self._unpermitted)
            self._unpermitted = 0
        while self._outbox:
            try:
                sent = self._socket.send(self._outbox)
            except BlockingIOError:
                return True
            except ConnectionError:
                self._outbox.clear()  # it died; its jobs are handled when it is reaped
                break
            del self._outbox[:sent]
        return False

    def set_clogged(self, *, is_on: bool) -> None:
        """Record whether the supervisor waits for the socket to become writable."""
        self.is_clogged = is_on

    def revoke_permits(self) -> int:
        """Take back the unused permits, and return their number. That many of the newest jobs will not start."""
        try:
            count = len(permits.take(self._permits, 4096)) + self._unpermitted
        except BlockingIOError:
            count = self._unpermitted
        self._unpermitted = 0
        self._epoch = (self._epoch + 1) % 256
        return count

    def read(self, *, is_ready: bool, with_mirror: bool = False) -> list[Frame]:
        """Return the frames that have arrived, and each report of a batch once. Set `is_silent` at the socket's end.

        Args:
            is_ready: whether the executor is ready. Until then, a frame may come with a descriptor.
            with_mirror: include the reports that the executor has not sent yet.

        Raises:
            msgspec.DecodeError: the bytes are not frames, because a task wrote to a descriptor that it does not own.
        """
        # First, so that the socket has every frame that precedes these reports.
        unsent = self.mirror.read() if with_mirror and self.mirror is not None else None
        arrived: list[Frame] = []
        while not self.is_silent:
            try:
                if is_ready:
                    data = self._socket.recv(_READ_BYTES)
                else:
                    data, descriptors = receive_descriptors(self._socket, _READ_BYTES, 1)
                    self._received += descriptors
            except BlockingIOError:
                break
            except ConnectionError:
                data = b""
            self.is_silent = not data
            arrived += self._inbox.feed(data)
            if len(data) < _READ_BYTES:
                break  # drained; reading until `BlockingIOError` would cost more than another turn
        if unsent is not None:
            arrived.append(unsent)
        frames: list[Frame] = []
        for frame in arrived:
            if type(frame) is Reports:
                frames += frame.reports[max(0, self._reported - frame.first) :]
                self._reported = max(self._reported, frame.first + len(frame.reports))
            else:
                frames.append(frame)
        return frames

    def accept_login_socket(self, shared: bytes) -> None:
        """Open the socket that came with a `LoginSocket`."""
        self.login_channel = LoginChannel(open_sent(shared, self._received))

    def close(self) -> None:
        """Close the sockets, the pipe of permits and the mirror."""
        self._channels.close()
        if self.mirror is not None:
            self.mirror.close()
            self.mirror = None
        if self.login_channel is not None:
            self.login_channel.close()
