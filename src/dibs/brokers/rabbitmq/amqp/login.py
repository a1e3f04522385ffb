"""Builds pika's connection parameters from an address."""

import contextvars
import copy
import ssl
from pathlib import Path
from typing import cast

import pika

from dibs.brokers.rabbitmq.url_options import HEARTBEAT
from dibs.errors import BadURL, BrokerError
from dibs.model.names import CALL_THREAD
from dibs.model.passwords import Hidden
from dibs.model.url import Address, Login
from dibs.process.threads import Pool

#: Seconds for a TCP connect, and for the whole login.
_CONNECT_TIMEOUT = 5.0


def parameters(address: Address, role: str) -> list[pika.ConnectionParameters]:
    """Return the parameters of each host, in the order given.

    Raises:
        BadURL: a certificate or key can't be read.
    """
    context = _tls(address) if address.scheme == "amqps" else None
    return [
        pika.ConnectionParameters(
            host=host,
            port=port or address.default_port,
            virtual_host=address.path or "/",
            credentials=pika.PlainCredentials(*credentials(address)),
            heartbeat=heartbeat(address),
            socket_timeout=_CONNECT_TIMEOUT,
            stack_timeout=_CONNECT_TIMEOUT * 2,
            ssl_options=None if context is None else pika.SSLOptions(context, host),
            max_inbound_message_body_size=pika.ConnectionParameters.MAX_INBOUND_MESSAGE_BODY_SIZE_LIMIT,
            client_properties={"connection_name": f"dibs {role}"},
        )
        for host, port in address.hosts
    ]


async def with_password(given: pika.ConnectionParameters, login: Login | None) -> pika.ConnectionParameters:
    """Return the parameters with the password that the app supplies now.

    Raises:
        ConnectionError: it could not be supplied. The cause is the `BrokerError` that says why.
    """
    if login is None:
        return given
    # User code must not find an event loop. The shared threads may all be waiting for this login.
    context, threads = contextvars.copy_context(), Pool(CALL_THREAD, is_daemon=False, keeps_idle=False)
    try:
        password = await threads.run(lambda: Hidden(context.run(login)["password"]))
    except BrokerError as error:
        raise ConnectionError(str(error)) from error
    renewed = copy.copy(given)
    user = cast("pika.PlainCredentials", given.credentials).username
    renewed.credentials = pika.PlainCredentials(user or "", password)
    return renewed


def heartbeat(address: Address) -> int:
    """Return the seconds between heartbeats. A peer that misses three counts as gone."""
    return int(address.options.get("heartbeat", HEARTBEAT))


def credentials(address: Address) -> tuple[str, str]:
    """Return user and password."""
    if address.user is None:
        return "guest", "guest" if address.password is None else address.password
    return address.user, address.password or ""


def _tls(address: Address) -> ssl.SSLContext:
    cacert, cert, key = (address.options.get(name) for name in ("cacert", "cert", "key"))
    for path in (cacert, cert, key):
        if path is not None and not Path(path).is_file():
            raise BadURL(f"{address.masked}: there is no file {path!r}.")
    try:
        context = ssl.create_default_context(cafile=cacert)
        if cert is not None:
            context.load_cert_chain(cert, key)
    except (OSError, ssl.SSLError) as error:
        raise BadURL(f"{address.masked}: a certificate or key can't be used: {error}.") from error
    return context
