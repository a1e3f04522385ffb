"""A pipe of one-byte permits that two processes take from. Each permit goes to one of them, and no call blocks.

On Windows this is a pipe too, although `select` refuses it: a shared socket may block one of two readers.
"""

import os
import sys

if sys.platform == "win32":
    from dibs.system.windows import permits as _windows

    open_permits, give, take, close = _windows.open_permits, _windows.give, _windows.take, _windows.close
    poll_with_permits = _windows.PollWithPermits

    def keep_private(end: int) -> None:
        """Keep the programs that this process starts from inheriting an end."""
        os.set_handle_inheritable(end, False)

else:
    from dibs.system.polling import open_pipe, poll_for

    #: Returns the end for `take`, and the end for `give`.
    open_permits = open_pipe
    #: `take` raises `BlockingIOError` if there is no permit, and returns no bytes if the giver is gone.
    give, take, close = os.write, os.read, os.close
    #: Prepares to wait for a socket, or for a permit that was given before the wait.
    poll_with_permits = poll_for

    def keep_private(end: int) -> None:
        """Keep the programs that this process starts from inheriting an end."""
        os.set_inheritable(end, False)
