"""Runs a backlog on three real workers, against an API that counts tokens and requests."""

import math
import random
import threading
import time
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import NamedTuple

from dibs.model.message import new_id
from tests.crash.metered_app import LARGEST, PERIOD, RATE, REQUEST_RATE, REQUESTS, TOKENS, make_app
from tests.support.workers import Worker

TASKS = ("tokens", "several")
SIZES = {"mixed": (20, 150, LARGEST), "small": (40,)}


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


class Reading(NamedTuple):
    jobs: int
    accepted: int
    refused: int
    #: The share of the tightest rate.
    used: float


def run_backlog(url, folder, task, sizes):
    """Run jobs for four periods, and return what the API has seen."""
    env = {"DIBS_URL": url, "DIBS_TEST_NAMESPACE": f"t{new_id()[-12:]}"}
    most_requests, request_rate = (REQUESTS, REQUEST_RATE) if task == "several" else (math.inf, math.inf)
    costs = random.Random(1).choices(sizes, k=4 * min(RATE * len(sizes) // sum(sizes), request_rate))

    with ExitStack() as stack:
        api = stack.enter_context(HTTPServer(("127.0.0.1", 0), Meter))
        api.accepted, api.refused, api.most_requests = [], [], most_requests
        thread = threading.Thread(target=api.serve_forever)
        thread.start()
        stack.callback(thread.join)
        stack.callback(api.shutdown)
        app = stack.enter_context(closing(make_app(*env.values())))
        for _ in range(3):
            worker = Worker("tests.crash.metered_app:app", "-p", "1", "-c", "4", directory=folder, env=env)
            stack.enter_context(worker).wait_ready()
        address = f"http://127.0.0.1:{api.server_port}"
        jobs = app.enqueue_many(app.tasks[task].prepare(address, cost, n % 20) for n, cost in enumerate(costs))
        for job in reversed(jobs):
            job.result(120)

    (first, _), *_, (last, _) = api.accepted
    paid = [tokens for _, tokens in api.accepted[:-1]]
    used = max(sum(paid) / RATE, len(paid) / request_rate) * PERIOD / (last - first)
    return Reading(len(costs), len(api.accepted), len(api.refused), used)
