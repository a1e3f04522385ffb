"""The requests that a CRM sees, which refuses two of them."""

from datetime import UTC, datetime

import crm
import httpx

from dibs.testing import Sandbox

start = datetime(2026, 3, 2, 9, tzinfo=UTC)
seconds = {"acme": [], "globex": []}


def fake_crm(request: httpx.Request) -> httpx.Response:
    _, _, account, _, contact_id = request.url.path.split("/")
    seconds[account].append((sandbox.now - start).total_seconds())
    if account == "acme" and len(seconds["acme"]) == 3:
        return httpx.Response(429, headers={"Retry-After": "30"})
    return httpx.Response(422 if contact_id == "9" else 200)


crm.http = httpx.Client(base_url=crm.http.base_url, transport=httpx.MockTransport(fake_crm))

with Sandbox(failures="ignore") as sandbox:
    sandbox.now = start  # stops the clock
    acme = [crm.push_contact.enqueue("acme", number) for number in (0, 1, 2, 3, 4, 4, 4)]
    globex = [crm.push_contact.enqueue("globex", number) for number in (0, 1, 2, 9)]

    sandbox.advance(60)

    # Acme pauses for 30 seconds. Its six requests are for five contacts and one retry.
    assert seconds["acme"] == [0, 0.75, 1.5, 31.5, 32.25, 33]
    assert {job.status() for job in acme} == {"done"}

    # Globex does not wait for Acme. The contact that the CRM refuses is not sent again.
    assert seconds["globex"] == [0, 0.75, 1.5, 2.25]
    assert [job.status() for job in globex] == ["done", "done", "done", "dead"]
