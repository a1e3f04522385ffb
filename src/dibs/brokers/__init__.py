"""From a URL to its broker. Each broker, and its driver, is imported only when it is connected to."""

from __future__ import annotations

import os
from collections.abc import Collection

import msgspec

from dibs.brokers.contract import Broker
from dibs.errors import BadURL
from dibs.model import settings
from dibs.model.url import FILE_OPTIONS, Address, parse
from dibs.text.extras import install_command


def read(url: str) -> Address:
    """Return what a URL names, as it is seen from the working directory. Imports no broker, and opens nothing.

    Raises:
        BadURL: the URL can't be read, or asks for a broker whose driver is not installed.
    """
    address = parse(url)
    settings.check(address)
    if address.scheme in {"amqp", "amqps"}:
        from importlib.util import find_spec  # noqa: PLC0415 -- costs the others half a millisecond

        if find_spec("pika") is None:
            raise BadURL(
                "amqp:// URLs need the RabbitMQ client, which is not installed. "
                f"Install it: {install_command('rabbitmq')}"
            )
        files = {name: _absolute(path) for name in FILE_OPTIONS if (path := address.options.get(name))}
        return msgspec.structs.replace(address, options=address.options | files)
    if address.scheme == "sqlite":
        path = os.path.abspath(address.path or "")  # noqa: PTH100  # resolve() would follow links
        blanks = url[len(url.rstrip(" ")) :]
        if blanks and not address.options and os.path.isfile(path + blanks):  # noqa: PTH113
            path += blanks  # the name of an existing queue really ends in them
        return msgspec.structs.replace(address, path=path)
    return address


def _absolute(path: str) -> str:
    from pathlib import Path  # noqa: PLC0415 -- keeps `import dibs` light

    return str(Path(os.path.expanduser(path)).absolute())  # noqa: PTH111 -- Path's raises for an unknown user


def connect(
    url: str | Address,
    *,
    namespace: str = "",
    handover_timeout: float = 30.0,
    may_declare: bool = True,
    may_create: bool = True,
    own_queues: Collection[str] | None = None,
) -> Broker:
    """Return the broker that `url` names. Nothing is opened before its first use.

    Args:
        url: see `dibs.model.url`; or what `read` made of it.
        namespace: put before every name in the broker, so that several apps can share it.
        handover_timeout: seconds that `send` waits for the broker at the most.
        may_declare: False: make no queues and exchanges (RabbitMQ users without the right to).
        may_create: False: an SQLite file that does not exist is an error.
        own_queues: if given, the broker is an app's. It then hides the queues of other apps that share its SQLite
            file, but never these, nor those that it declares.

    Raises:
        BadURL: the URL can't be read, or asks for a broker whose driver is not installed.
    """
    address = url if isinstance(url, Address) else read(url)
    match address.scheme:
        case "sqlite":
            from dibs.brokers.sqlite import SqliteBroker  # noqa: PLC0415

            return SqliteBroker(
                address,
                namespace=namespace,
                handover_timeout=handover_timeout,
                may_create=may_create,
                own_queues=own_queues,
            )
        case "memory":
            from dibs.brokers.memory import MemoryBroker  # noqa: PLC0415

            return MemoryBroker()
        case _:
            from dibs.brokers.rabbitmq import RabbitBroker  # noqa: PLC0415

            return RabbitBroker(
                address, namespace=namespace, handover_timeout=handover_timeout, may_declare=may_declare
            )
