"""Reads policies, alarms and timeouts from RabbitMQ's management API, for `dibs doctor`.

The API is expected at the AMQP port plus 10,000, with the same login.
"""

from __future__ import annotations

import base64
import email.utils
import http.client
import time
from collections.abc import Collection, Iterable
from urllib.parse import quote

import msgspec

from dibs.brokers.rabbitmq.amqp import login
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.model.facts import ManagementFacts, PolicyFacts
from dibs.model.url import Address

#: Seconds for one answer.
_TIMEOUT = 2.0
_PORT_OFFSET = 10000


class _Unavailable(Exception):
    """The API is missing or refuses this login."""


class _Named(msgspec.Struct, frozen=True):
    name: str


class _QueueRow(msgspec.Struct, frozen=True):
    """The fields of a queue that dibs reads."""

    name: str
    policy: str | None = None
    operator_policy: str | None = None
    effective_policy_definition: dict[str, object] | list[object] | None = None


class _ConsumerRow(msgspec.Struct, frozen=True):
    """The fields of a consumer that dibs reads."""

    queue: _Named
    #: Milliseconds. Older releases omit it.
    consumer_timeout: int | str | None = None


class _Health(msgspec.Struct, frozen=True):
    """The answer of a health check."""

    status: str = ""
    reason: str = ""
    alarms: list[dict[str, object]] = []


def ask(address: Address, names: Names, queues: Collection[str]) -> tuple[ManagementFacts | None, str]:
    """Return the facts about `queues` (their full names) and dibs' own queues, or None and the reason."""
    try:
        with_own = {*queues, *(f"{queue}.dead" for queue in queues)}
        return _ask(address, names, with_own), ""
    except (OSError, http.client.HTTPException, msgspec.DecodeError, _Unavailable) as error:
        return None, str(error) or type(error).__name__


def _ask(address: Address, names: Names, queues: Collection[str]) -> ManagementFacts:
    parameters = login.parameters(address, "doctor")[0]
    host, port = parameters.host, int(parameters.port) + _PORT_OFFSET
    if parameters.ssl_options is None:
        connection = http.client.HTTPConnection(host, port, timeout=_TIMEOUT)
    else:
        connection = http.client.HTTPSConnection(host, port, timeout=_TIMEOUT, context=parameters.ssl_options.context)
    token = base64.b64encode(":".join(login.credentials(address)).encode()).decode()
    api = _Api(connection, {"Authorization": f"Basic {token}"})
    try:
        vhost = quote(address.path or "/", safe="")
        columns = "name,policy,operator_policy,effective_policy_definition"
        rows = msgspec.json.decode(api.get(f"/api/queues/{vhost}?columns={columns}"), type=list[_QueueRow])
        consumers = api.get(f"/api/consumers/{vhost}?columns=queue.name,consumer_timeout")
        own = names.exchange + "."
        policies = [_policy(row) for row in rows if row.name in queues or row.name.startswith(own)]
        return ManagementFacts(
            clock_offset=api.clock_offset,
            policies=[
                each for each in policies if each.definition and each.queue not in {names.ledger, names.control}
            ],
            limits=_limits(msgspec.json.decode(consumers, type=list[_ConsumerRow]), queues),
            alarms=_alarms(api.get("/api/health/checks/alarms", others=(503, 401, 403))),
        )
    finally:
        connection.close()


def _policy(row: _QueueRow) -> PolicyFacts:
    definition = row.effective_policy_definition
    shown = definition if isinstance(definition, dict) else {}
    return PolicyFacts(
        name=row.policy or row.operator_policy or "",
        is_operators=not row.policy,
        queue=row.name,
        definition={name: value for name, value in shown.items() if isinstance(value, str | int)},
    )


def _limits(rows: Iterable[_ConsumerRow], queues: Collection[str]) -> dict[str, int]:
    """Return the shortest time that a consumer of each queue may hold a message."""
    limits: dict[str, int] = {}
    for row in rows:
        name, limit = row.queue.name, row.consumer_timeout
        if name in queues and isinstance(limit, int):
            limits[name] = min(limit, limits.get(name, limit))
    return limits


def _alarms(body: bytes) -> list[str]:
    health = msgspec.json.decode(body, type=_Health)
    if health.status != "failed":
        return []
    return [" ".join(f"{key} {value}" for key, value in sorted(alarm.items())) for alarm in health.alarms] or [
        health.reason
    ]


class _Api:
    """One connection to the API."""

    def __init__(self, connection: http.client.HTTPConnection, headers: dict[str, str]) -> None:
        self._connection = connection
        self._headers = headers
        #: How far the server's clock is ahead, in seconds.
        self.clock_offset: float | None = None

    def get(self, path: str, *, others: Collection[int] = ()) -> bytes:
        """Return a response's body. Its status must be 200 or one of `others`."""
        self._connection.request("GET", path, headers=self._headers)
        answer = self._connection.getresponse()
        body = answer.read()
        date = email.utils.parsedate_to_datetime(answer.headers["Date"]) if "Date" in answer.headers else None
        if date is not None:
            self.clock_offset = date.timestamp() + 0.5 - time.time()  # it says whole seconds
        if answer.status != 200 and answer.status not in others:
            raise _Unavailable(f"the management API answered {answer.status} {answer.reason}")
        return body
