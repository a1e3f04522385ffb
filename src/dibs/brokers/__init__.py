"""Creates the broker that a URL names. `schemes.py` lists the brokers, and `contract.py` defines what they do."""

from collections.abc import Collection

from dibs.brokers.contract import Broker
from dibs.brokers.schemes import SCHEMES, BrokerSettings
from dibs.brokers.url import read
from dibs.model.passwords import sealed
from dibs.model.url import Address

__all__ = ["connect", "read"]


@sealed
def connect(
    url: str | Address,
    *,
    namespace: str = "",
    handover_timeout: float = 30.0,
    may_declare: bool = True,
    may_create: bool = True,
    may_migrate: bool = False,
    own_queues: Collection[str] | None = None,
) -> Broker:
    """Return the broker that `url` names. Nothing is opened before its first use.

    Args:
        url: a broker URL, or the result of `read`.
        namespace: a prefix for every name in the broker, so that several apps can share it.
        handover_timeout: the most seconds that `send` waits for the broker.
        may_declare: False declares no queues or exchanges, for RabbitMQ users who lack that permission.
        may_create: False makes a missing SQLite file or PostgreSQL schema an error.
        may_migrate: migrate an older PostgreSQL schema, as a worker does. Every process migrates an SQLite file.
        own_queues: if given, the broker is an app's. It then hides the queues of other apps that share its
            database, but never these, nor those that it declares.

    Raises:
        BadURL: the URL is invalid, or its broker's driver is not installed.
    """
    address = url if isinstance(url, Address) else read(url)
    settings = BrokerSettings(
        namespace=namespace,
        handover_timeout=handover_timeout,
        may_declare=may_declare,
        may_create=may_create,
        may_migrate=may_migrate,
        own_queues=own_queues,
    )
    return SCHEMES[address.scheme].connect(address, settings)
