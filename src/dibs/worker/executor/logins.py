"""Supplies the broker's login to the supervisor, which runs no user code. `supervisor/logins.py` is the other side.

It has a thread and a socket of its own, because a login may be needed while every slot runs a job.
"""

import socket
from _thread import start_new_thread  # bound before gevent can patch it
from contextlib import suppress

from dibs.errors import BrokerError
from dibs.model.url import Login
from dibs.system.sockets import connected_pair
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.frames import LoginAnswer, LoginBegun, pack

#: Bound before gevent can patch it.
_Socket = socket.socket


def serve_logins(link: SupervisorLink, login: Login) -> None:
    """Give the supervisor a socket, and answer each byte from it with a login until this process exits."""
    ours, theirs = (_Socket(fileno=end.detach()) for end in connected_pair())
    ours.setblocking(True)
    link.send_login_socket(theirs)
    start_new_thread(_serve, (login, ours, theirs))


def _serve(login: Login, ours: socket.socket, theirs: socket.socket) -> None:
    with ours, theirs, suppress(OSError):  # macOS discards a socket that is closed before it has arrived
        while request := ours.recv(1):
            ours.sendall(pack([LoginBegun(request[0])]))
            try:
                answer = LoginAnswer(dict(login()))
            except BrokerError as error:
                answer = LoginAnswer({}, str(error))
            ours.sendall(pack([answer]))
