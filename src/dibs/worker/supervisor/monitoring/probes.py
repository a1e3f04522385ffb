"""`dibs worker --metrics`: a small HTTP server that runs beside the supervisor's loop, on its own threads.

It is read-only. A slow, hanging or invalid request occupies a thread for a few seconds, and does not affect the
worker.
"""

import logging
import selectors
import socket
import socketserver
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from typing import cast

from dibs.errors import BadOption
from dibs.metrics.exposition import CONTENT_TYPE
from dibs.system.sockets import REUSE_ADDRESS
from dibs.worker.supervisor.monitoring.health import Health

log = logging.getLogger("dibs.worker")

#: The maximum duration of a connection, in seconds.
_LONGEST = 10.0
#: Seconds between two checks for connections that exceed it.
_CHECK_INTERVAL = 2.0
#: The maximum number of concurrent connections.
_MOST = 32
_LOOPBACK = "127.0.0.1"


@contextmanager
def serving(address: str, health: Health) -> Iterator[None]:
    """Serve `/metrics`, `/healthz` and `/readyz` at `address`.

    Raises:
        BadOption: the address does not exist on this machine, or is in use.
    """
    host, port = read_address(address)
    try:
        server = _Server(host, port, health)
    except OSError as error:
        raise BadOption(
            f"--metrics {address}: {error.strerror or error}. Choose another address, or stop the program on it."
        ) from error
    thread = threading.Thread(target=server.serve, name="dibs-metrics", daemon=True)
    thread.start()
    shown = f"[{host}]" if ":" in host else host
    log.info("serving metrics url=%s", f"http://{shown}:{server.server_address[1]}/metrics")
    try:
        yield
    finally:
        server.end()
        thread.join(_CHECK_INTERVAL)  # a restarted worker listens on the same address
        health.close()


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = REUSE_ADDRESS
    daemon_threads = True
    block_on_close = False
    request_queue_size = 128
    timeout = 0

    def __init__(self, host: str, port: int, health: Health) -> None:
        self.health = health
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._open: dict[socket.socket, float] = {}
        self._end_reader, self._end_writer = socket.socketpair()
        try:
            super().__init__((host, port), _Handler)
        except OSError:
            self._end_writer.close()
            self._end_reader.close()
            raise
        self.socket.setblocking(False)  # a client may disconnect before it is accepted

    def serve(self) -> None:
        """Serve requests until `end` is called. An idle server never wakes up."""
        with selectors.DefaultSelector() as selector:
            selector.register(self.socket, selectors.EVENT_READ)
            selector.register(self._end_reader, selectors.EVENT_READ)
            while not any(key.fileobj is self._end_reader for key, _ in selector.select(self._timeout)):
                self.handle_request()
                self._end_long_ones()
        self.server_close()
        self._end_reader.close()

    def end(self) -> None:
        """Make `serve` return."""
        self._end_writer.close()

    @property
    def _timeout(self) -> float | None:
        return _CHECK_INTERVAL if self._open else None

    def process_request(self, request: socket.socket | tuple[bytes, socket.socket], client_address: object) -> None:
        """Handle a request on a new thread, unless there are too many connections."""
        assert isinstance(request, socket.socket)  # not a datagram
        if len(self._open) >= _MOST:
            self.shutdown_request(request)
            return
        self._open[request] = time.monotonic()
        super().process_request(request, client_address)

    def shutdown_request(self, request: socket.socket | tuple[bytes, socket.socket]) -> None:
        """Close a connection."""
        assert isinstance(request, socket.socket)
        self._open.pop(request, None)
        super().shutdown_request(request)

    def _end_long_ones(self) -> None:
        """Shut down the connections that have lasted too long, wherever their threads are blocked."""
        now = time.monotonic()
        for request, since in list(self._open.items()):
            if now - since > _LONGEST:
                try:
                    request.shutdown(socket.SHUT_RDWR)
                except OSError:
                    continue  # it has just closed

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore clients that disconnected. Log any other error, which is a bug in dibs."""
        del request, client_address
        if not isinstance(sys.exception(), OSError):
            log.error("a request for metrics could not be answered", exc_info=sys.exception())


class _Handler(BaseHTTPRequestHandler):
    timeout = _LONGEST

    def do_GET(self) -> None:
        """Respond to a request."""
        health = cast("_Server", self.server).health
        match self.path.partition("?")[0]:
            case "/metrics":
                self._answer(200, health.page(), CONTENT_TYPE)
            case "/healthz":
                problem = health.why_unhealthy()
                self._answer(503 if problem else 200, f"{problem or 'ok'}\n")
            case "/readyz":
                problem = health.why_not_ready()
                self._answer(503 if problem else 200, f"{problem or 'ready'}\n")
            case _:
                self._answer(404, "Not found. The paths are /metrics, /healthz and /readyz.\n")

    do_HEAD = do_GET  # noqa: N815 -- the base class requires this name

    def _answer(self, status: int, text: str, content_type: str = "text/plain; charset=utf-8") -> None:
        body = text.encode()
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def version_string(self) -> str:
        """Return the value of the `Server` header."""
        return "dibs"

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 -- the base class uses this name
        """Log nothing, because a probe arrives every few seconds."""


def read_address(text: str) -> tuple[str, int]:
    """Return the host and the port. The default host is the loopback address.

    Raises:
        BadOption: the port is missing or invalid.
    """
    host, _, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]") if host.startswith("[") else host
    if not (port.isascii() and port.isdigit() and float(port) < 65536) or (":" in host) != text.startswith("["):
        raise BadOption(f"--metrics {text}: must be a port or host:port, such as 9108, 0.0.0.0:9108 or [::]:9108.")
    return host or _LOOPBACK, int(float(port))
