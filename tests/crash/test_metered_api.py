"""Real workers use nearly all of the tightest rate, and an API that counts tokens and requests refuses none."""

import math
import random
import threading
import time
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from dibs.model.message import new_id
from tests.crash.metered_app import LARGEST, PERIOD, RATE, REQUEST_RATE, REQUESTS, TOKENS, make_app
from tests.support.workers import Worker

pytestmark = pytest.mark.long


class Meter(BaseHTTPRequestHandler):
    """Answers 429 if the last `PERIOD` seconds would have too many tokens or requests."""

    def do_GET(self):
        now, size, accepted = time.monotonic(), int(self.path[1:]), self.server.accepted
        recent = [size, *(tokens for at, tokens in accepted if at > now - PERIOD)]
        is_allowed = sum(recent) <= TOKENS and len(recent) <= self.server.most_requests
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


@pytest.mark.parametrize("task", ["tokens", "several"])
@pytest.mark.parametrize("sizes", [(20, 150, LARGEST), (40,)], ids=["mixed", "small"])
def test_a_backlog_uses_the_rate_and_never_exceeds_the_api(shared_world, api, tmp_path, sizes, task):
    env = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": f"t{new_id()[-12:]}"}
    address = f"http://127.0.0.1:{api.server_port}"
    api.most_requests, request_rate = (REQUESTS, REQUEST_RATE) if task == "several" else (math.inf, math.inf)
    costs = random.Random(1).choices(sizes, k=4 * min(RATE * len(sizes) // sum(sizes), request_rate))

    with ExitStack() as stack:
        app = stack.enter_context(closing(make_app(*env.values())))
        for _ in range(3):
            worker = Worker("tests.crash.metered_app:app", "-p", "1", "-c", "4", directory=tmp_path, env=env)
            stack.enter_context(worker).wait_ready()
        jobs = app.enqueue_many(app.tasks[task].prepare(address, cost, n % 20) for n, cost in enumerate(costs))
        for job in reversed(jobs):
            job.result(120)

    (first, _), *_, (last, _) = api.accepted
    paid = [tokens for _, tokens in api.accepted[:-1]]
    used = max(sum(paid) / RATE, len(paid) / request_rate) * PERIOD / (last - first)
    print(f"used {used:.1%} of the rate")
    assert (len(api.accepted), api.refused) == (len(costs), [])
    assert used >= 0.95
