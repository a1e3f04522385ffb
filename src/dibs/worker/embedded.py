"""The supervisor of `app.worker()`: an ordinary one that reports its start to the host and exits with it.

Started as `python -m dibs.worker.embedded SOCKET`. `dibs.embedded.protocol` describes the messages.
"""

import errno
import logging
import re
import socket
import sys
import threading
from contextlib import suppress

import msgspec

from dibs import errors
from dibs.embedded.protocol import DETACH, STOP, Launch, Startup, encode
from dibs.model.url import mask
from dibs.system.identity import parent_pid
from dibs.system.parent import claim_socket
from dibs.system.polling import is_readable
from dibs.system.signals import HANG_UP, reset_inherited, signal_self
from dibs.worker.frames import Ready
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.monitoring.worker_log import configure_logging
from dibs.worker.supervisor.supervisor import Supervisor

log = logging.getLogger("dibs.worker")

#: Seconds between two checks that the host is alive.
_HOST_CHECK_INTERVAL = 0.25
#: The parameter of `app.worker()` for each flag that an error of `WorkerOptions` can start with.
_PARAMETERS = {
    "-c": "slots",
    "-p": "processes",
    "--grace": "grace",
    "--max-jobs": "max_jobs",
    "--max-memory": "max_memory",
}


def main(host: socket.socket) -> int:
    """Run the worker that the host requests, and return the exit code."""
    reset_inherited()
    host.setblocking(True)
    with host.makefile("rb", buffering=0) as reader:  # a buffer could swallow STOP
        launch = msgspec.json.decode(reader.readline(), type=Launch)
    is_ready = False

    def report_import(ready: Ready) -> None:
        _check_registered(launch, ready)
        _send(host, Startup(is_connecting=True))

    def report_ready(_: Ready) -> None:
        nonlocal is_ready
        is_ready = True
        _send(host, Startup())

    try:
        options = _read_options(launch)
        configure_logging(options.app, options.url, as_json=options.logs_json)
        supervisor = Supervisor(options, on_import=report_import, on_ready=report_ready)
        watched = (host, launch.host_pid, supervisor)
        threading.Thread(target=_watch_host, args=watched, name="dibs-host-watcher", daemon=True).start()
        supervisor.run()
    except errors.DibsError as error:
        if is_ready:
            log.critical("%s", mask(str(error)))
        else:
            public = next(kind for kind in type(error).__mro__ if kind.__module__ == errors.__name__)
            _send(host, Startup(public.__name__, mask(str(error)), is_outage=_is_outage(error)))
        return 1
    return 0


def _check_registered(launch: Launch, ready: Ready) -> None:
    if missing := sorted(set(launch.tasks) - set(ready.tasks)):
        raise errors.UnknownTask(
            f"Importing the app does not register {', '.join(missing)}. Define tasks at the top level of a "
            'module, outside functions and `if __name__ == "__main__":`.'
        )
    if missing := sorted(set(launch.hooks) - set(ready.hooks)):
        raise errors.UsageError(
            f"Importing the app does not register the hook {missing[0]}, so jobs would run without it. "
            "Register hooks at the top level of a module."
        )


def _is_outage(error: errors.DibsError) -> bool:
    """Return whether the broker is unreachable or busy, or its disk is full or failing."""
    cause = error.__cause__
    return (
        isinstance(error, errors.BrokerUnavailable | errors.BrokerBusy | errors.HandoverUncertain)
        or getattr(cause, "errno", None) in {errno.ENOSPC, errno.EDQUOT}
        or getattr(cause, "sqlite_errorname", "").startswith(("SQLITE_FULL", "SQLITE_IOERR"))
    )


def _watch_host(host: socket.socket, pid: int, supervisor: Supervisor) -> None:
    """Stop the supervisor when the host requests it, and abort it when the host dies.

    The socket stays open if the host dies while its forked children live, so the parent's pid is checked too.
    """
    with suppress(ConnectionError):  # the host died with unread data
        while parent_pid() == pid or is_readable(host, 0.0):
            if is_readable(host, _HOST_CHECK_INTERVAL):
                if (request := host.recv(1)) not in {STOP, DETACH}:
                    break
                # systemd may already have sent SIGTERM to every process. A second one would end the grace period.
                signal_self(HANG_UP)
                if request == DETACH:
                    supervisor.stop_listening()
                    with suppress(OSError):  # the host has not waited
                        host.shutdown(socket.SHUT_WR)
                    return
    supervisor.abort("the exit of the worker's host")


def _read_options(launch: Launch) -> WorkerOptions:
    try:
        return msgspec.convert(launch.options, WorkerOptions)
    except (msgspec.ValidationError, errors.BadOption) as error:
        text = re.sub(r"^(-[\w-]+) ", lambda flag: f"{_PARAMETERS.get(flag[1], flag[1])}=", str(error))
        raise errors.BadOption(f"app.worker(): {text.replace('- at `$.', 'for `')}") from None


def _send(host: socket.socket, startup: Startup) -> None:
    with suppress(ConnectionError):  # the host is gone, which `_watch_host` handles
        host.sendall(encode(startup))


if __name__ == "__main__":
    # The socket stays open until the process exits, because the watcher thread uses it.
    sys.exit(main(socket.socket(fileno=claim_socket(int(sys.argv[1])))))
