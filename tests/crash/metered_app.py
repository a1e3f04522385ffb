"""A task that calls the metered API of `test_metered_api.py`, within the margin that the manual asks for."""

import os
from urllib.request import urlopen

from dibs import Dibs, Limit

#: What the API allows in `PERIOD` seconds, and the largest job.
TOKENS, PERIOD, LARGEST = 20_000, 5, 600
RATE = int(0.95 * TOKENS) - LARGEST


def make_app(url, namespace):
    app = Dibs(url, namespace=namespace)

    @app.task(name="summarize", limit=Limit("tokens", rate=RATE, per=PERIOD).cost("size"), retries=0)
    def summarize(address: str, size: int) -> None:
        urlopen(f"{address}/{size}", timeout=60).close()

    return app


app = make_app(os.environ.get("DIBS_URL") or "memory://", os.environ.get("DIBS_TEST_NAMESPACE", ""))
