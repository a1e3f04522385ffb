"""Two days of webhooks to a server that fails."""

import hmac
import json
from datetime import UTC, datetime, timedelta

import httpx
import webhooks
from webhooks import ENDPOINTS, FAILURES, app, publish

from dibs.testing import Sandbox

secrets = {"acme": b"secret-a", "globex": b"secret-g"}
statuses = {"acme": 200, "globex": 503}
received = {"acme": [], "globex": []}


def fake_server(request: httpx.Request) -> httpx.Response:
    customer = request.url.host.partition(".")[0]
    signed = request.headers["X-Timestamp"].encode() + b"." + request.content
    expected = hmac.new(secrets[customer], signed, "sha256").hexdigest()
    if not hmac.compare_digest(request.headers["X-Signature"], expected):
        return httpx.Response(401)
    if statuses[customer] == 200:
        received[customer].append(json.loads(request.content)["id"])
    return httpx.Response(statuses[customer])


webhooks.http = httpx.Client(transport=httpx.MockTransport(fake_server))

with Sandbox(failures="ignore") as sandbox:
    sandbox.now = datetime(2026, 3, 2, 9, tzinfo=UTC)  # stops the clock

    # Globex is down. Acme gets the event at once, and Globex gets it with the first retry.
    publish("evt-1", "order.paid", {"order": 7}, [1, 2])
    sandbox.drain()
    assert received == {"acme": ["evt-1"], "globex": []}
    statuses["globex"] = 200
    sandbox.advance(120)
    assert received == {"acme": ["evt-1"], "globex": ["evt-1"]}

    # Globex is down for two days. The failure is recorded after 16 attempts.
    statuses["globex"] = 503
    publish("evt-2", "order.paid", {"order": 8}, [2])
    sandbox.advance(timedelta(days=2))
    assert FAILURES == {(2, "evt-2"): 16}

    # Globex is back, and asks for the events that it missed.
    statuses["globex"] = 200
    assert app.control.replay(tags={"endpoint_id": 2}) == 1
    sandbox.drain()
    assert received["globex"] == ["evt-1", "evt-2"]

    # Acme has removed its endpoint. It gets no second attempt.
    statuses["acme"] = 410
    publish("evt-3", "order.paid", {"order": 9}, [1])
    sandbox.drain()
    assert FAILURES[1, "evt-3"] == 1
    assert not ENDPOINTS[1]["enabled"]
