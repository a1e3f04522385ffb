"""Tasks that call the metered API of `metered_api.py`, within the margin that the manual asks for."""

import os
from urllib.request import urlopen

from dibs import Dibs, Limit

#: What the API allows in `PERIOD` seconds, and the largest job.
TOKENS, PERIOD, LARGEST = 20_000, 5, 600
RATE = int(0.95 * TOKENS) - LARGEST
#: The same for its requests, if it counts them. The burst fits into the wait after the largest job.
REQUESTS, BURST = 150, 5
REQUEST_RATE = int(0.95 * REQUESTS) - BURST


def make_app(url, namespace):
    app = Dibs(url, namespace=namespace)

    tokens = Limit("tokens", rate=RATE, per=PERIOD).cost("size")
    requests = Limit("requests", rate=REQUEST_RATE, per=PERIOD, burst=BURST)
    tenants = Limit("tenants", running=2).by("tenant")

    def summarize(address: str, size: int, tenant: int) -> None:
        urlopen(f"{address}/{size}", timeout=60).close()

    app.task(name="tokens", limit=tokens, retries=0)(summarize)
    app.task(name="several", limit=(tokens, requests, tenants), fair="tenant", retries=0)(summarize)
    return app


app = make_app(os.environ.get("DIBS_URL") or "memory://", os.environ.get("DIBS_TEST_NAMESPACE", ""))
