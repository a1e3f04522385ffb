"""Real packet loss on one socket, without root. Linux only."""

import contextlib
import ctypes
import os
import socket
import struct

_ATTACH_FILTER, _DETACH_FILTER = 26, 27
#: A socket filter of one instruction: keep 0 bytes of the packet.
_DROP = ctypes.create_string_buffer(struct.pack("=HBBI", 0x06, 0, 0, 0))


@contextlib.contextmanager
def dropped(descriptor):
    """Drop all that arrives for a socket, before TCP can acknowledge it."""
    with socket.socket(fileno=os.dup(descriptor)) as end:
        end.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(_DROP)))
        try:
            yield
        finally:
            end.setsockopt(socket.SOL_SOCKET, _DETACH_FILTER, 0)
