"""What PostgreSQL and PgBouncer share as servers of a test: a port, a directory, a user, and an end.

A server never outlives the test process, even one that is killed.
"""

import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

from tests.support.waiting import TIMEOUT, until

#: Both programs refuse to run as root.
USER = {"user": "nobody", "group": pwd.getpwnam("nobody").pw_gid, "extra_groups": []} if os.geteuid() == 0 else {}
#: Cleans up when its input closes. SIGQUIT ends PostgreSQL with its children; a frozen one must be continued first.
_JANITOR = """
read -r _
if read -r pid <"$0/pid"; then
    kill -QUIT "$pid"; kill -CONT "$pid" $(cat /proc/"$pid"/task/*/children); sleep 1; kill -KILL "$pid"
fi
rm -rf "$0"
"""


class PrivateServer:
    """A program that listens on `port` and keeps its files in `directory`."""

    def __init__(self):
        self.directory = Path(tempfile.mkdtemp(prefix="dibs-server-"))
        if USER:
            shutil.chown(self.directory, USER["user"])
        # While this socket is bound, the kernel gives the port to no other program, even if the server is down.
        self._reservation = socket.socket()
        self._reservation.bind(("127.0.0.1", 0))
        self._reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.port = self._reservation.getsockname()[1]
        self._process = None
        self._janitor = subprocess.Popen(
            ["sh", "-c", _JANITOR, self.directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    @property
    def is_running(self):
        return self._process is not None

    def log(self):
        """Return everything that the server has logged."""
        path = self.directory / "log"
        return path.read_text(errors="replace") if path.exists() else ""

    def close(self):
        """End the server and delete its files."""
        self._end(signal.SIGQUIT)
        self._janitor.kill()
        self._janitor.communicate()
        self._reservation.close()
        shutil.rmtree(self.directory)

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def _options(self):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        return {"cwd": self.directory, "env": environment, "stdin": subprocess.DEVNULL, **USER}

    def _run(self, *command):
        ran = subprocess.run(command, capture_output=True, text=True, check=False, **self._options())
        assert ran.returncode == 0, ran.stdout + ran.stderr

    def _launch(self, *command, is_ready):
        with (self.directory / "log").open("ab") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True, **self._options())
        self._process = process
        (self.directory / "pid").write_text(f"{process.pid}\n")
        until(lambda: process.poll() is not None or is_ready())
        assert process.poll() is None, f"{command[0]} ended while starting:\n{self.log()[-4000:]}"

    def _end(self, sign):
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(sign)
            process.wait(TIMEOUT)
            (self.directory / "pid").unlink()
