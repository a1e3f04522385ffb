"""A PgBouncer in front of a test's PostgreSQL."""

import os
import shutil
import signal
import socket

from tests.support.private_server import PrivateServer

_CONFIGURATION = """\
[databases]
* = host=127.0.0.1 port={target}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = trust
auth_file = users
admin_users = postgres
server_login_retry = 0
log_connections = 0
log_disconnections = 0
"""


class PgBouncer(PrivateServer):
    """Pools the connections of `app` and `postgres` to all databases behind a port. `with` starts it."""

    def __init__(self, target, *, pool_mode="transaction", **settings):
        super().__init__()
        # Clients get another server connection as often as possible, which exposes any state left in a session.
        self._settings = {"pool_mode": pool_mode, "server_round_robin": 1, **settings}
        (self.directory / "users").write_text('"app" ""\n"postgres" ""\n')
        self.point_at(target)

    def point_at(self, target):
        """Send new transactions to another port, as an operator does after a failover."""
        lines = "".join(f"{name} = {value}\n" for name, value in self._settings.items())
        (self.directory / "pgbouncer.ini").write_text(_CONFIGURATION.format(target=target, port=self.port) + lines)
        if self.is_running:
            self._process.send_signal(signal.SIGHUP)

    def start(self):
        """Start it and wait until it listens."""
        program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
        assert program, "There is no PgBouncer. Run: make system"
        self._launch(program, "pgbouncer.ini", is_ready=self._listens)

    def kill(self):
        """Kill it, which cuts all connections."""
        self._end(signal.SIGKILL)

    def close(self):
        """Kill it first. It has no handler for SIGQUIT, which a test run in the background ignores."""
        self.kill()
        super().close()

    def _listens(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0
