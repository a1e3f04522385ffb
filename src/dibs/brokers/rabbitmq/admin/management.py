"""Reads policies, alarms and timeouts from RabbitMQ's management API, for `dibs doctor`.

A request carries a login, so it goes only to the address that the user gave, or to the API's standard port beside a
broker on a standard port. It follows no redirect and uses no proxy.
"""

import base64
import email.utils
import http.client
import re
import ssl
import time
from collections.abc import Collection, Iterable, Iterator
from urllib.parse import SplitResult, quote, unquote, urlsplit

import msgspec

from dibs.brokers.rabbitmq.amqp import login
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.model.diagnostics import ManagementDiagnostics, PolicyDiagnostics
from dibs.model.passwords import sealed
from dibs.model.url import Address

#: Seconds for one answer.
_TIMEOUT = 2.0
#: The API's scheme and port for the broker's standard ones.
_STANDARD = {("amqp", 5672): ("http", 15672), ("amqps", 5671): ("https", 15671)}
_HOW = "Pass its address with --management URL, or --management off."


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


class _PolicyRow(msgspec.Struct, frozen=True, rename="kebab"):
    """A policy or an operator policy."""

    name: str
    pattern: str
    apply_to: str = "all"
    priority: int = 0
    definition: dict[str, object] | list[object] | None = None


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


@sealed
def ask(address: Address, url: str | None, names: Names, queues: Collection[str]) -> ManagementDiagnostics | str:
    """Return the diagnostics of `queues` (their full names) and dibs' own queues, or the reason why there are none.

    `url` is the API's address, "off", or None for the standard address.
    """
    if url == "off":
        return "--management is off."
    url = url or standard_url(address)
    if url is None:
        return f"the broker is not on a standard port. {_HOW}"
    parts = urlsplit(url)
    if address.scheme == "amqps" and parts.scheme != "https" and parts.username is None:
        return "the broker's login is sent only over TLS. Use https://, or put another login into the URL."
    try:
        return _ask(_Api(address, parts), address, names, {*queues, *(f"{queue}.dead" for queue in queues)})
    except (OSError, UnicodeError, http.client.HTTPException, msgspec.DecodeError, _Unavailable) as error:
        shown = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        return f"{shown}: {str(error) or type(error).__name__}. {_HOW}"


def standard_url(address: Address) -> str | None:
    """Return the API's address on the first host, or None if the broker's port is not RabbitMQ's standard one."""
    host, port = address.hosts[0]
    standard = _STANDARD.get((address.scheme, port or address.default_port))
    if standard is None:
        return None
    scheme, api_port = standard
    return f"{scheme}://[{host}]:{api_port}" if ":" in host else f"{scheme}://{host}:{api_port}"


def _ask(api: _Api, address: Address, names: Names, queues: Collection[str]) -> ManagementDiagnostics:
    try:
        vhost = quote(address.path or "/", safe="")
        columns = "name,policy,operator_policy,effective_policy_definition"
        rows = msgspec.json.decode(api.get(f"/api/queues/{vhost}?columns={columns}"), type=list[_QueueRow])
        consumers = api.get(f"/api/consumers/{vhost}?columns=queue.name,consumer_timeout")
        own = names.exchange + "."
        rows = [row for row in rows if not row.name.startswith(names.checkpoint(""))]
        policies = [_policy(row) for row in rows if row.name in queues or row.name.startswith(own)]
        policies += _checkpoint_policies(api, vhost, names)
        return ManagementDiagnostics(
            clock_offset=api.clock_offset,
            policies=[
                each for each in policies if each.definition and each.queue not in {names.ledger, names.control}
            ],
            limits=_limits(msgspec.json.decode(consumers, type=list[_ConsumerRow]), queues),
            alarms=_alarms(api.get("/api/health/checks/alarms", others=(503, 401, 403))),
        )
    finally:
        api.close()


def _policy(row: _QueueRow) -> PolicyDiagnostics:
    return PolicyDiagnostics(
        name=row.policy or row.operator_policy or "",
        is_operators=not row.policy,
        queue=row.name,
        definition=_settings(row.effective_policy_definition),
    )


def _checkpoint_policies(api: _Api, vhost: str, names: Names) -> Iterator[PolicyDiagnostics]:
    """Yield the policy and the operator policy of a new checkpoint queue. Such queues exist only while jobs run."""
    for path, is_operators in ("policies", False), ("operator-policies", True):
        try:
            rows = msgspec.json.decode(api.get(f"/api/{path}/{vhost}"), type=list[_PolicyRow])
        except _Unavailable:  # a host that hides them may still show the other diagnostics
            continue
        matching = (row for row in rows if _matches_classic_queue(row, names.checkpoint("0" * 32)))
        if (row := max(matching, key=lambda row: row.priority, default=None)) is not None:
            yield PolicyDiagnostics(
                name=row.name,
                is_operators=is_operators,
                queue=names.checkpoint("*"),
                definition=_settings(row.definition),
            )


def _matches_classic_queue(policy: _PolicyRow, queue: str) -> bool:
    try:
        return policy.apply_to in {"all", "queues", "classic_queues"} and bool(re.search(policy.pattern, queue))
    except re.error:  # Erlang has some syntax that Python lacks
        return False


def _settings(definition: dict[str, object] | list[object] | None) -> dict[str, str | int]:
    """Return the texts and numbers of a policy. The API sends an empty one as a list."""
    shown = definition if isinstance(definition, dict) else {}
    return {name: value for name, value in shown.items() if isinstance(value, str | int)}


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

    def __init__(self, address: Address, url: SplitResult) -> None:
        """Use the broker's certificates, and its login unless `url` has one."""
        host = url.hostname or ""
        if url.scheme == "https":
            tls = login.parameters(address, "doctor")[0].ssl_options
            context = ssl.create_default_context() if tls is None else tls.context
            self._connection: http.client.HTTPConnection = http.client.HTTPSConnection(
                host, url.port or http.client.HTTPS_PORT, timeout=_TIMEOUT, context=context
            )
        else:
            self._connection = http.client.HTTPConnection(host, url.port or http.client.HTTP_PORT, timeout=_TIMEOUT)
        if url.username is None:
            user, password = login.credentials(address)
            if address.login is not None:
                password = address.login()["password"]
        else:
            user, password = unquote(url.username), unquote(url.password or "")
        token = base64.b64encode(f"{user}:{password}".encode()).decode()
        self._headers = {"Authorization": f"Basic {token}"}
        self._prefix = url.path.rstrip("/").removesuffix("/api")
        #: How far the server's clock is ahead, in seconds.
        self.clock_offset: float | None = None

    def get(self, path: str, *, others: Collection[int] = ()) -> bytes:
        """Return a response's body. Its status must be 200 or one of `others`."""
        self._connection.request("GET", self._prefix + path, headers=self._headers)
        answer = self._connection.getresponse()
        body = answer.read()
        date = email.utils.parsedate_to_datetime(answer.headers["Date"]) if "Date" in answer.headers else None
        if date is not None:
            self.clock_offset = date.timestamp() + 0.5 - time.time()  # it says whole seconds
        if answer.status != 200 and answer.status not in others:
            raise _Unavailable(f"it answered {answer.status} {answer.reason}")
        return body

    def close(self) -> None:
        self._connection.close()
