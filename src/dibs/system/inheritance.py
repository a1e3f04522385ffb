"""The descriptors that a forked process would share with its parent. Linux only; elsewhere none are found.

They are judged by what the kernel knows, so it does not matter which library has opened them, or in which language.
"""

import os
import socket
import stat
import sys
from _socket import socket as _raw_socket  # gevent does not patch it
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
lazy import fcntl

_TABLE = Path("/proc/self/fd")
#: The bits of a descriptor's flags that say whether it reads, writes or does both.
_ACCESS = os.O_RDONLY | os.O_WRONLY | os.O_RDWR
#: With this type, Python does not apply its default timeout to a descriptor, which would make it non-blocking.
_UNCHANGED = getattr(socket, "SOCK_NONBLOCK", 0)


class _Stream(NamedTuple):
    """A socket that can have a connection."""

    is_listening: bool
    #: The port or path of each end. It is "" if that end has none.
    local: int | str
    remote: int | str


class NewDescriptors:
    """The files, pipes and sockets that this process has opened since this object was created.

    A copy of an older descriptor, such as standard output, is not new.
    """

    def __init__(self) -> None:
        self._old = {(status.st_dev, status.st_ino) for _, status in _list_open()}

    def find_channels(self, *, without: Collection[int]) -> set[str]:
        """Describe each connection and pipe from which a process could read an answer that is meant for another.

        Datagram sockets, pipes that are only written, and a server's sockets are left out.
        """
        found: set[str] = set()
        streams: list[_Stream] = []
        for descriptor, status in self._list():
            if descriptor in without:
                continue
            with suppress(OSError):  # another thread has closed it
                if stat.S_ISFIFO(status.st_mode) and _flags(descriptor) & _ACCESS != os.O_WRONLY:
                    found.add("pipe")
                elif stat.S_ISSOCK(status.st_mode) and (stream := _inspect(descriptor)) is not None:
                    streams.append(stream)
        served = {stream.local for stream in streams if stream.is_listening}
        return found | {_describe(each) for each in streams if each.local not in served}

    def separate_positions(self) -> None:
        """Give this process its own position in each file that it only reads. Call this after a fork."""
        for descriptor, status in self._list():
            with suppress(OSError):  # the file may no longer be opened
                flags = _flags(descriptor)
                if stat.S_ISREG(status.st_mode) and flags & _ACCESS == os.O_RDONLY:
                    position = os.lseek(descriptor, 0, os.SEEK_CUR)
                    own = os.open(_TABLE / str(descriptor), os.O_RDONLY)
                    os.dup2(own, descriptor, inheritable=os.get_inheritable(descriptor))
                    os.close(own)
                    os.lseek(descriptor, position, os.SEEK_SET)

    def _list(self) -> list[tuple[int, os.stat_result]]:
        return [(each, status) for each, status in _list_open() if (status.st_dev, status.st_ino) not in self._old]


def _list_open() -> Iterator[tuple[int, os.stat_result]]:
    for entry in _TABLE.iterdir() if _TABLE.exists() else ():
        with suppress(OSError):  # the descriptor of the listing itself
            yield int(entry.name), os.fstat(int(entry.name))


def _flags(descriptor: int) -> int:
    if sys.platform == "win32":
        raise NotImplementedError
    else:  # noqa: RET506 -- type checkers skip only a branch
        return fcntl.fcntl(descriptor, fcntl.F_GETFL)


def _inspect(descriptor: int) -> _Stream | None:
    """Return the ends of a socket, or None if it is one for datagrams."""
    view = _raw_socket(type=_UNCHANGED, fileno=descriptor)
    try:
        if view.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) not in {socket.SOCK_STREAM, socket.SOCK_SEQPACKET}:
            return None
        remote: int | str = ""
        with suppress(OSError):  # it is not connected
            remote = _port_or_path(view.getpeername())
        is_listening = bool(view.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
        return _Stream(is_listening, _port_or_path(view.getsockname()), remote)
    finally:
        view.detach()


def _port_or_path(address: Any) -> int | str:
    return int(address[1]) if isinstance(address, tuple) else os.fsdecode(address).replace("\0", "@")


def _describe(stream: _Stream) -> str:
    if isinstance(stream.remote, int):
        return f"connection to port {stream.remote}"
    if stream.remote:
        return f"connection to {stream.remote}"
    return "socket" if stream.local != "" else "socket pair or event loop"
