"""Real workers use nearly all of a rate with costs, and an API that counts the same costs refuses no request."""

import random
import threading
import time
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from dibs.model.message import new_id
from tests.crash.metered_app import LARGEST, PERIOD, RATE, TOKENS, make_app
from tests.support.workers import Worker

pytestmark = pytest.mark.long


class Meter(BaseHTTPRequestHandler):
    """Answers 429 if the last `PERIOD` seconds would have too many tokens."""

    def do_GET(self):
        now, size, accepted = time.monotonic(), int(self.path[1:]), self.server.accepted
        is_allowed = size + sum(tokens for at, tokens in accepted if at > now - PERIOD) <= TOKENS
        (accepted if is_allowed else self.server.refused).append((now, size))
        self.send_response(200 if is_allowed else 429)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def api():
    with HTTPServer(("127.0.0.1", 0), Meter) as server:
        server.accepted, server.refused = [], []
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("sizes", [(20, 150, LARGEST), (40,)], ids=["mixed", "small"])
def test_a_backlog_uses_the_rate_and_never_exceeds_the_api(shared_world, api, tmp_path, sizes):
    env = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": f"t{new_id()[-12:]}"}
    address = f"http://127.0.0.1:{api.server_port}"
    costs = random.Random(1).choices(sizes, k=4 * RATE * len(sizes) // sum(sizes))

    with ExitStack() as stack:
        app = stack.enter_context(closing(make_app(*env.values())))
        for _ in range(3):
            worker = Worker("tests.crash.metered_app:app", "-p", "1", "-c", "4", directory=tmp_path, env=env)
            stack.enter_context(worker).wait_ready()
        jobs = app.enqueue_many(app.tasks["summarize"].prepare(address, cost) for cost in costs)
        for job in reversed(jobs):
            job.result(120)

    (first, _), *_, (last, _) = api.accepted
    used = sum(tokens for _, tokens in api.accepted[:-1]) / (last - first) * PERIOD / RATE
    print(f"used {used:.1%} of the rate")
    assert (len(api.accepted), api.refused) == (len(costs), [])
    assert used >= 0.95
