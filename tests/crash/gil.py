"""Holding the GIL without using the CPU."""

import ctypes

#: Calls through `PyDLL` do not release the GIL.
LIBC = ctypes.PyDLL(None)


def hold_forever():
    """Lock a mutex twice. Unlike a sleep, that wait is not ended by a signal."""
    mutex = ctypes.create_string_buffer(128)
    LIBC.pthread_mutex_init(mutex, None)
    LIBC.pthread_mutex_lock(mutex)
    LIBC.pthread_mutex_lock(mutex)
