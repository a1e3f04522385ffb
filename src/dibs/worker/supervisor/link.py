"""The supervisor's end of its connection to one executor: frames on a socket, and permits in a pipe.

Sending never blocks: frames that the socket does not accept wait in an outbox. An executor needs one permit to start
a job, so taking the permits back recalls the jobs that it has not started.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import repeat

from dibs.model.message import Message
from dibs.system import permits
from dibs.system.parent import receive_descriptors
from dibs.system.sockets import connected_pair, open_sent
from dibs.worker.frames import Frame, FrameReader, Start, pack
from dibs.worker.supervisor.logins import LoginLine

#: The maximum bytes per read from the socket.
_READ_BYTES = 64 * 1024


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
        self.login_line: LoginLine | None = None
        self._received: list[int] = []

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

    def post_starts(self, messages: Mapping[int, Message]) -> None:
        """Put jobs into the outbox, by run number. `flush` sends their permits too."""
        pack(map(Start, messages, repeat(self._epoch), messages.values()), self._outbox)
        self._unpermitted += len(messages)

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

    def read(self, *, is_ready: bool) -> list[Frame]:
        """Return the frames that have arrived. Set `is_silent` if the executor has closed its socket.

        Args:
            is_ready: whether the executor is ready. Until then, a frame may come with a descriptor.

        Raises:
            msgspec.DecodeError: the bytes are not frames, because a task wrote to a descriptor that it does not own.
        """
        frames: list[Frame] = []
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
            frames += self._inbox.feed(data)
            if len(data) < _READ_BYTES:
                break  # drained; reading until `BlockingIOError` would cost more than another turn
        return frames

    def accept_login_socket(self, shared: bytes) -> None:
        """Open the socket that came with a `LoginSocket`."""
        self.login_line = LoginLine(open_sent(shared, self._received))

    def close(self) -> None:
        """Close the sockets and the pipe of permits."""
        self._channels.close()
        if self.login_line is not None:
            self.login_line.close()
