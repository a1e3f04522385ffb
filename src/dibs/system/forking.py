"""Lets a child fork processes that become its parent's own children. Linux only: ask `CAN_ADOPT` first.

The parent then signals and reaps them as if it had started them, even after the child has died.
"""

import struct
import sys

lazy from dibs.system.children import ProcessGroup
lazy from dibs.system.posix.children import AdoptedGroup

CAN_ADOPT = sys.platform == "linux"
#: The form in which a forked process sends its pid to its new parent.
PID = struct.Struct(">I")
#: Sent in place of a pid by a child that does not fork.
NO_FORK = PID.pack(0)

if sys.platform == "linux":
    import ctypes
    import os
    import traceback
    import warnings
    from contextlib import suppress
    from os import fork, waitpid  # bound, like `sleep`, before gevent can patch them
    from pathlib import Path
    from time import sleep

    from dibs.system.parent import die_with_parent

    #: From linux/prctl.h.
    _PR_SET_CHILD_SUBREAPER = 36

    def adopt_orphans() -> None:
        """Become the parent of each descendant whose own parent exits. The caller must reap them."""
        if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)):
            raise OSError(ctypes.get_errno(), "This system does not let a process adopt orphans")

    def adopt(pid: int) -> ProcessGroup:
        """Return the group of a process in which `fork_sibling` has returned."""
        return AdoptedGroup(pid)

    def fork_sibling(name: str) -> bool:
        """Fork a process with this name, and return whether this is that process.

        It leads a new session, and is a child of this process's parent, which must have called `adopt_orphans`.
        """
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about other threads
            between = fork()  # as an error, that warning would be raised although the child exists
        if between:
            with suppress(ChildProcessError):  # the program ignores SIGCHLD, or reaps all its children
                waitpid(between, 0)
            return False
        between = os.getpid()
        try:
            rename_process(name)
            if os.fork():  # gevent's version, if there is one, which renews its event loop
                os._exit(0)
        except OSError:
            traceback.print_exc()
            os._exit(1)
        while os.getppid() == between:  # its exit would trigger the signal of `die_with_parent`
            sleep(0.0005)
        os.setsid()
        die_with_parent()
        return True

    def rename_process(name: str) -> str:
        """Set the name that `ps` and `top` show, if that is possible. Return the former name."""
        file, former = Path("/proc/self/comm"), ""
        with suppress(OSError):
            former = os.fsdecode(file.read_bytes()).removesuffix("\n")
            file.write_bytes(os.fsencode(name))
        return former

else:

    def adopt_orphans() -> None:
        """Not available."""
        raise NotImplementedError

    def adopt(pid: int) -> ProcessGroup:
        """Not available."""
        raise NotImplementedError

    def fork_sibling(name: str) -> bool:
        """Not available."""
        raise NotImplementedError

    def rename_process(name: str) -> str:
        """Not available."""
        raise NotImplementedError
